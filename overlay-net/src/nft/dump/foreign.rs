//! Dumps other tools' chains, to find out whether they block our packets.
//!
//! It recognizes jumps, rules that stop all packets or some, rules that accept all packets on a link, and the ports of any rule.

use super::{PortMatch, RuleLocation, RuleState, read_base, read_rule, read_verdict};
use crate::netlink::{Attributes, NetlinkError, attributes, u32_be};
use crate::nft::wire::{self, nft};
use crate::nft::{ChainType, Expression, Family, Hook, NftSocket, TableFamily, TableName, Verdict};

/// A chain that belongs to another tool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignChain {
    /// The kernel's number for `ip`, `ip6` or `inet`.
    pub family: u8,
    /// The table's name.
    pub table: String,
    /// The chain's name.
    pub chain: String,
    /// The hook, if this is a base chain of type filter.
    pub hook: Option<Hook>,
    /// Whether the policy is drop.
    pub drops: bool,
    /// Whether the table has the `owner` flag, so that only its creator can change it.
    pub owned: bool,
    /// The rules in order.
    pub rules: Vec<ForeignRule>,
}

/// A rule in another tool's chain. It may be one that Shoal inserted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForeignRule {
    /// The comment and handle.
    pub rule: RuleState,
    /// Whether the rule unconditionally drops or rejects.
    pub stops_all: bool,
    /// The conditions under which the rule drops or rejects, if they only compare the packet's links, addresses and ports.
    pub denies: Option<Vec<Expression>>,
    /// The link and direction for which the rule accepts all packets.
    pub accepts: Option<LinkMatch>,
    /// The chain to which the rule jumps.
    pub jump: Option<String>,
    /// The destination ports to which the rule applies, if it names any.
    pub ports: Option<PortMatch>,
    /// Whether the rule drops or rejects the packets that it matches.
    pub stops: bool,
}

/// A match on a packet's input or output link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkMatch {
    /// Matches every packet.
    Any,
    /// Matches `iifname`.
    In(String),
    /// Matches `oifname`.
    Out(String),
}

impl ForeignChain {
    /// Returns the chain's table, or `None` if that table sees no IP packets.
    pub(crate) fn table_name(&self) -> Option<TableName> {
        let families = [Family::V4.into(), Family::V6.into(), TableFamily::Inet];
        let family = families
            .into_iter()
            .find(|family| family.number() == self.family)?;
        let name = self.table.clone();
        Some(TableName { family, name })
    }
}

impl NftSocket {
    /// Dumps the chains and rules of all tables whose names do not start with `ours`.
    pub fn foreign_chains(&mut self, ours: &str) -> Result<Vec<ForeignChain>, NetlinkError> {
        let header = wire::header(0, 0);
        let mut chains = self.0.dump(
            nft(wire::NFT_MSG_GETCHAIN),
            &header,
            |_| {},
            Vec::new,
            |chains: &mut Vec<ForeignChain>, _, body| chains.extend(read_foreign(body, ours)),
        )?;
        let rules: Vec<(u8, String, String, ForeignRule)> = self.0.dump(
            nft(wire::NFT_MSG_GETRULE),
            &header,
            |_| {},
            Vec::new,
            |rules, _, body| {
                let Some((header, list)) = body.split_first_chunk::<4>() else {
                    return;
                };
                let list = attributes(list);
                if let Some(named) =
                    RuleLocation::of_rule(&list).filter(|named| !named.table.starts_with(ours))
                {
                    let table = named.table.to_owned();
                    let chain = named.chain.to_owned();
                    rules.push((header[0], table, chain, read_foreign_rule(&list)));
                }
            },
        )?;
        for (family, table, chain, mut rule) in rules {
            let parent = chains
                .iter_mut()
                .find(|c| (c.family, &c.table, &c.chain) == (family, &table, &chain));
            if let Some(parent) = parent {
                if let Some((ports, table)) = rule.ports.as_mut().zip(parent.table_name()) {
                    // The set may have been deleted with its rule in the meantime.
                    let elements = ports.set.as_ref().and_then(|set| self.elements(&table, set).ok());
                    ports.add_elements(&Vec::from_iter(elements.unwrap_or_default().into_keys()));
                }
                parent.rules.push(rule);
            }
        }
        let owned = self.0.dump(
            nft(wire::NFT_MSG_GETTABLE),
            &header,
            |_| {},
            Vec::new,
            |tables: &mut Vec<(u8, String)>, _, body| tables.extend(read_owned_table(body)),
        )?;
        for chain in &mut chains {
            chain.owned = owned
                .iter()
                .any(|(family, table)| (*family, table) == (chain.family, &chain.table));
        }
        Ok(chains)
    }
}

fn read_foreign_rule(list: &Attributes<'_>) -> ForeignRule {
    let denies = denial(list);
    let last = list
        .clone()
        .get(wire::NFTA_RULE_EXPRESSIONS)
        .and_then(|all| attributes(all).last());
    ForeignRule {
        rule: read_rule(list),
        stops_all: denies.as_ref().is_some_and(Vec::is_empty),
        denies,
        accepts: accepts(list),
        jump: jump(list),
        ports: PortMatch::read(list),
        stops: last.is_some_and(|(_, expression)| is_stop(expression)),
    }
}

/// Returns whether an expression drops or rejects.
fn is_stop(expression: &[u8]) -> bool {
    let data = attributes(
        attributes(expression)
            .get(wire::NFTA_EXPR_DATA)
            .unwrap_or_default(),
    );
    match attributes(expression).text(wire::NFTA_EXPR_NAME) {
        Some("reject") => true,
        // `iptables-nft` writes some rules with xtables compatibility expressions.
        Some("target") => data.text(1) == Some("REJECT"),
        Some("immediate") => {
            let verdict = attributes(data.get(2).unwrap_or_default()).get(wire::NFTA_DATA_VERDICT);
            verdict.and_then(read_verdict) == Some(Verdict::Drop)
        }
        _ => false,
    }
}

/// Returns the family and name of a table if it has the `owner` flag.
fn read_owned_table(body: &[u8]) -> Option<(u8, String)> {
    let (header, list) = body.split_first_chunk::<4>()?;
    let flags = attributes(list).get(wire::NFTA_TABLE_FLAGS).and_then(u32_be)?;
    let name = attributes(list).text(wire::NFTA_TABLE_NAME)?;
    (flags & wire::NFT_TABLE_F_OWNER != 0).then(|| (header[0], name.to_owned()))
}

fn read_foreign(body: &[u8], ours: &str) -> Option<ForeignChain> {
    let (header, list) = body.split_first_chunk::<4>()?;
    let list = attributes(list);
    let table = list.clone().text(wire::NFTA_CHAIN_TABLE)?;
    if table.starts_with(ours) {
        return None;
    }
    let base = read_base(&list).filter(|base| base.kind == ChainType::Filter);
    let policy = list.clone().get(wire::NFTA_CHAIN_POLICY).and_then(u32_be);
    Some(ForeignChain {
        family: header[0],
        table: table.to_owned(),
        chain: list.text(wire::NFTA_CHAIN_NAME)?.to_owned(),
        hook: base.map(|base| base.hook),
        drops: base.is_some() && policy == Some(wire::NF_DROP.unsigned_abs()),
        owned: false,
        rules: Vec::new(),
    })
}

fn jump(list: &Attributes<'_>) -> Option<String> {
    let (_, last) = attributes(list.clone().get(wire::NFTA_RULE_EXPRESSIONS)?).last()?;
    attributes(last)
        .text(wire::NFTA_EXPR_NAME)
        .filter(|name| *name == "immediate")?;
    let data = attributes(attributes(last).get(wire::NFTA_EXPR_DATA)?);
    match read_verdict(attributes(data.get(2)?).get(wire::NFTA_DATA_VERDICT)?)? {
        Verdict::Jump(chain) | Verdict::Goto(chain) => Some(chain),
        Verdict::Accept | Verdict::Drop | Verdict::Return => None,
    }
}

/// Returns the conditions of a rule that drops or rejects, apart from counting and logging.
fn denial(list: &Attributes<'_>) -> Option<Vec<Expression>> {
    let mut conditions = Vec::new();
    let expressions = list.clone().get(wire::NFTA_RULE_EXPRESSIONS).unwrap_or_default();
    for (_, expression) in attributes(expressions) {
        let fields = attributes(expression);
        let encoded = fields.clone().get(wire::NFTA_EXPR_DATA).unwrap_or_default();
        let data = attributes(encoded);
        match fields.text(wire::NFTA_EXPR_NAME) {
            Some("counter" | "log") => {}
            Some("match") if data.clone().text(1) == Some("comment") => {}
            _ if is_stop(expression) => return Some(conditions),
            other => {
                let name = ["meta", "payload", "bitwise", "cmp", "range"]
                    .into_iter()
                    .find(|it| Some(*it) == other)?;
                conditions.push(Expression {
                    name,
                    data: encoded.to_vec(),
                });
            }
        }
    }
    None
}

/// Returns the link match of a rule that has no other condition and only counts, logs and accepts.
fn accepts(list: &Attributes<'_>) -> Option<LinkMatch> {
    let expressions = list.clone().get(wire::NFTA_RULE_EXPRESSIONS)?;
    let mut kind = None;
    let mut link = None;
    for (_, expression) in attributes(expressions) {
        let fields = attributes(expression);
        let data = attributes(fields.clone().get(wire::NFTA_EXPR_DATA)?);
        match fields.text(wire::NFTA_EXPR_NAME)? {
            "counter" | "log" => {}
            "meta" if kind.is_none() => kind = Some(data.get(2).and_then(u32_be)?),
            "cmp" if kind.is_some() && link.is_none() => {
                data.clone().get(2).and_then(u32_be).filter(|how| *how == 0)?;
                let name = attributes(data.get(3)?).get(wire::NFTA_DATA_VALUE)?;
                // Without a trailing NUL, the name is a wildcard prefix.
                let (name, _) = name.split_at_checked(name.iter().position(|byte| *byte == 0)?)?;
                link = Some(String::from_utf8_lossy(name).into_owned());
            }
            "immediate" => {
                let verdict = attributes(data.get(2)?).get(wire::NFTA_DATA_VERDICT)?;
                read_verdict(verdict).filter(|verdict| *verdict == Verdict::Accept)?;
                let Some(kind) = kind else {
                    return Some(LinkMatch::Any);
                };
                return match kind {
                    wire::NFT_META_IIFNAME => Some(LinkMatch::In(link?)),
                    wire::NFT_META_OIFNAME => Some(LinkMatch::Out(link?)),
                    _ => None,
                };
            }
            _ => return None,
        }
    }
    None
}
