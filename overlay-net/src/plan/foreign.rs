//! Inserts accept rules into other tools' chains, because an accept in our own table cannot override their
//! drop.
//!
//! Only well-known chains are changed: the `FORWARD` chain of `iptables` (used by Docker, ufw and others), and
//! firewalld's, unless firewalld has locked its table. Other chains are reported to the user instead. In `FORWARD`, the
//! accept rules replace only the default verdict: they follow all of the operator's rules.

use super::firewall::{input_is, output_is};
use super::{Change, host_link};
use crate::desired::Tag;
use crate::nft::{
    Expression, Family, ForeignChain, ForeignRule, Hook, LinkMatch, Operation, Rule, TableName, Verdict,
};
use crate::observed::{Observed, Side};

/// The filter table of `iptables`.
pub(crate) const FOREIGN_TABLE: &str = "filter";
const FORWARD: &str = "FORWARD";

/// The chains in which ufw logs and applies its default verdict, without their prefix `ufw` or `ufw6`.
const UFW_DEFAULTS: [&str; 3] = ["-after-logging-forward", "-reject-forward", "-track-forward"];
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
            let steps = compare(tag, chain, &wanted, default_position(chain));
            operations.extend(steps.into_iter().map(|step| (name.clone(), step)));
        }
    }
    for chain in observed.foreign.iter().filter(|chain| is_open_firewalld(chain)) {
        let steps = compare(tag, chain, &rules(tag), 0).into_iter();
        operations.extend(steps.filter_map(|step| Some((chain.table_name()?, step))));
    }
    if !operations.is_empty() {
        changes.push(Change::Tables {
            side: Side::Host,
            operations,
        });
    }
}

/// Returns the conditions of the operator's `ufw deny` and `ufw reject` rules for incoming traffic, which DNAT would bypass.
pub(super) fn ufw_denials(family: Family, observed: &Observed) -> impl Iterator<Item = &Vec<Expression>> {
    let chains = in_table(family, observed)
        .filter(|it| it.chain.starts_with("ufw") && it.chain.ends_with("-user-input"));
    chains
        .flat_map(|it| &it.rules)
        .filter_map(|rule| rule.denies.as_ref())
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
        let is_closed = chain.rules[..default_position(chain)]
            .iter()
            .any(|rule| rule.stops_all);
        chain.hook == Some(Hook::Forward)
            && (is_closed || (drops_by_default(chain) && !managed))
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
    // Chains that FORWARD jumps to may also drop, so insert our rules whenever it has foreign rules.
    (drops_by_default(forward) || !forward.rules.iter().all(is_shoal)).then_some(forward)
}

/// Returns whether the rule belongs to any installation of Shoal.
fn is_shoal(rule: &ForeignRule) -> bool {
    rule.rule.comment.starts_with("shoal-")
}

/// Returns the index after the operator's last rule. From there on, the chain only applies its default verdict.
fn default_position(chain: &ForeignChain) -> usize {
    let is_ufw_default =
        |name: &String| name.starts_with("ufw") && UFW_DEFAULTS.iter().any(|end| name.ends_with(end));
    let is_default = |rule: &&ForeignRule| {
        rule.stops_all || is_shoal(rule) || rule.jump.as_ref().is_some_and(is_ufw_default)
    };
    chain.rules.len() - chain.rules.iter().rev().take_while(is_default).count()
}

pub(super) fn drops_by_default(chain: &ForeignChain) -> bool {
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

/// Returns the operations that put `wanted` at `position` and remove our other rules. Rules of another Shoal
/// installation may come first.
fn compare(tag: &Tag, chain: &ForeignChain, wanted: &[Rule], position: usize) -> Vec<Operation> {
    let mark = format!("{} ", host_link(tag));
    let ours = |rule: &&ForeignRule| rule.rule.comment.starts_with(&mark);
    let first = chain.rules[position..].iter().take_while(|rule| is_shoal(rule));
    let first: Vec<_> = first.filter(ours).map(|rule| &rule.rule.comment).collect();
    let existing: Vec<_> = chain.rules.iter().filter(ours).collect();
    if existing.len() == wanted.len() && first.into_iter().eq(wanted.iter().map(|rule| &rule.comment)) {
        return Vec::new();
    }
    let old = existing.into_iter().map(|rule| Operation::RemoveRule {
        chain: chain.chain.clone(),
        handle: rule.rule.handle,
    });
    let next = chain.rules[position..].iter().find(|rule| !is_shoal(rule));
    let new = wanted.iter().cloned().map(|rule| {
        let chain = chain.chain.clone();
        match next {
            Some(next) => Operation::InsertRule {
                chain,
                rule,
                before: next.rule.handle,
            },
            None => Operation::AppendRule { chain, rule },
        }
    });
    old.chain(new).collect()
}
