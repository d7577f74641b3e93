//! Inserts accept rules into other tools' chains, because an accept in our own table cannot override their
//! drop.
//!
//! Only well-known chains are changed: Docker's `DOCKER-USER`, the `FORWARD` chain of `iptables` (used by ufw
//! and others), and firewalld's, unless firewalld has locked its table. Other chains are reported to the user
//! instead.

use super::firewall::{input_is, output_is};
use super::{Change, host_link};
use crate::desired::Tag;
use crate::nft::{
    Expression, Family, ForeignChain, ForeignRule, Hook, LinkMatch, Operation, Rule, TableName, Verdict,
};
use crate::observed::{Observed, Side};

/// The filter table of `iptables`.
pub(crate) const FOREIGN_TABLE: &str = "filter";
const DOCKER: &str = "DOCKER-USER";
const FORWARD: &str = "FORWARD";
/// The table of firewalld.
pub(crate) const FIREWALLD: &str = "firewalld";
const FIREWALLD_FORWARD: &str = "filter_FORWARD";

pub(super) fn plan(tag: &Tag, observed: &Observed, changes: &mut Vec<Change>) {
    let mut operations = Vec::new();
    for family in observed.families(Side::Host) {
        let name = TableName {
            family: (*family).into(),
            name: FOREIGN_TABLE.to_owned(),
        };
        let target = target_chain(*family, observed);
        for chain in in_table(*family, observed) {
            let wanted = if target == Some(chain) {
                rules(tag)
            } else {
                Vec::new()
            };
            let steps = compare(tag, chain, &wanted);
            operations.extend(steps.into_iter().map(|step| (name.clone(), step)));
        }
    }
    for chain in observed.foreign.iter().filter(|chain| is_open_firewalld(chain)) {
        let steps = compare(tag, chain, &rules(tag)).into_iter();
        operations.extend(steps.filter_map(|step| Some((chain.table_name()?, step))));
    }
    if !operations.is_empty() {
        changes.push(Change::Tables {
            side: Side::Host,
            operations,
        });
    }
}

/// Returns the chains that block our packets and that Shoal does not modify.
pub(crate) fn blockers<'a>(tag: &Tag, observed: &'a Observed) -> impl Iterator<Item = &'a ForeignChain> {
    let link = host_link(tag);
    observed.foreign.iter().filter(move |chain| {
        let managed = Family::ALL.into_iter().any(|family| {
            chain.family == family.number()
                && chain.table == FOREIGN_TABLE
                && target_chain(family, observed).is_some()
        });
        let managed = managed
            || is_open_firewalld(chain)
            || chain.table == FIREWALLD && firewalld_trusts(observed, &link);
        chain.hook == Some(Hook::Forward)
            && drops_by_default(chain)
            && !managed
            && !accepts_link(chain, &link)
    })
}

/// Returns whether this is firewalld's forward chain and is unlocked. Since 2.2, firewalld locks its table
/// where it can.
fn is_open_firewalld(chain: &ForeignChain) -> bool {
    chain.table == FIREWALLD && chain.chain == FIREWALLD_FORWARD && !chain.owned
}

/// Returns whether firewalld has the link in a zone that accepts everything. Only packets from the link need
/// checking, because firewalld always forwards replies and DNAT connections.
fn firewalld_trusts(observed: &Observed, link: &str) -> bool {
    let accepted = Some(LinkMatch::In(link.to_owned()));
    let chains = observed.foreign.iter();
    let forward =
        chains.filter(|chain| chain.table == FIREWALLD && chain.chain.starts_with(FIREWALLD_FORWARD));
    forward
        .flat_map(|chain| &chain.rules)
        .any(|rule| rule.accepts == accepted)
}

/// Returns whether the chain accepts our link in both directions before any unconditional drop.
fn accepts_link(chain: &ForeignChain, link: &str) -> bool {
    let before = chain.rules.iter().take_while(|rule| !rule.stops_all);
    let accepted: Vec<_> = before.filter_map(|rule| rule.accepts.as_ref()).collect();
    accepted.contains(&&LinkMatch::In(link.to_owned()))
        && accepted.contains(&&LinkMatch::Out(link.to_owned()))
}

fn in_table(family: Family, observed: &Observed) -> impl Iterator<Item = &ForeignChain> {
    let ours = move |chain: &&ForeignChain| chain.family == family.number() && chain.table == FOREIGN_TABLE;
    observed.foreign.iter().filter(ours)
}

/// Returns the chain to insert our rules into, if there is one and they are needed.
fn target_chain(family: Family, observed: &Observed) -> Option<&ForeignChain> {
    let forward = in_table(family, observed).find(|c| c.chain == FORWARD && c.hook == Some(Hook::Forward))?;
    let docker = in_table(family, observed).find(|chain| chain.chain == DOCKER);
    // Chains that FORWARD jumps to may also drop, so insert our rules whenever it has foreign rules.
    let needed = drops_by_default(forward)
        || forward
            .rules
            .iter()
            .any(|rule| !rule.rule.comment.starts_with("shoal-"));
    docker.or(Some(forward)).filter(|_| needed || docker.is_some())
}

fn drops_by_default(chain: &ForeignChain) -> bool {
    chain.drops || chain.rules.last().is_some_and(|rule| rule.stops_all)
}

fn rules(tag: &Tag) -> Vec<Rule> {
    let link = host_link(tag);
    let accept = |mut steps: Vec<Expression>| {
        steps.extend([Expression::counter(), Expression::verdict(&Verdict::Accept)]);
        Rule::new(&link, steps)
    };
    vec![accept(input_is(&link)), accept(output_is(&link))]
}

/// Returns the operations that put `wanted` before all rules of other tools and remove our other rules. Rules
/// of another Shoal installation may come first.
fn compare(tag: &Tag, chain: &ForeignChain, wanted: &[Rule]) -> Vec<Operation> {
    let mark = format!("{} ", host_link(tag));
    let ours = |rule: &&ForeignRule| rule.rule.comment.starts_with(&mark);
    let first = chain
        .rules
        .iter()
        .take_while(|rule| rule.rule.comment.starts_with("shoal-"));
    let first: Vec<_> = first.filter(ours).map(|rule| &rule.rule.comment).collect();
    let existing: Vec<_> = chain.rules.iter().filter(ours).collect();
    if existing.len() == wanted.len() && first.into_iter().eq(wanted.iter().map(|rule| &rule.comment)) {
        return Vec::new();
    }
    let old = existing.into_iter().map(|rule| Operation::RemoveRule {
        chain: chain.chain.clone(),
        handle: rule.rule.handle,
    });
    let new = wanted.iter().rev().map(|rule| Operation::InsertRule {
        chain: chain.chain.clone(),
        rule: rule.clone(),
    });
    old.chain(new).collect()
}
