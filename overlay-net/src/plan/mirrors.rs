//! The host's rules for the link between mirrors. Only the kernels of a mirror's two nodes may use its addresses.

use super::firewall::{all, input_is, input_is_not, not_from, not_to, output_is, then, to};
use crate::address::Prefix;
use crate::nft::{BaseChain, ChainType, Expression, Hook, Meta, Operation, Register, Rule, Verdict};

/// Before NAT, so that the rules see the original addresses.
const PRIORITY: i32 = -310;

/// Returns the operations that replace the table. `pairs` has the two addresses of each local mirror.
pub(crate) fn table(link: &str, range: Prefix, pairs: &[Prefix]) -> Vec<Operation> {
    let dropped = |one, other| then(all([one, other]), &Verdict::Drop);
    let mut incoming = vec![
        dropped(to(range), input_is_not(link)),
        dropped(input_is(link), not_to(range)),
    ];
    incoming.extend(pairs.iter().map(|it| dropped(to(*it), not_from(*it))));
    // The kernel's own sockets have no owner.
    let from_process = vec![Expression::meta(Meta::SocketOwner, Register(0))];
    let outgoing = vec![
        dropped(to(range), from_process),
        then(output_is(link), &Verdict::Accept),
        then(to(range), &Verdict::Drop),
    ];
    let mut operations = vec![Operation::AddTable, Operation::RemoveTable, Operation::AddTable];
    for (name, hook, rules) in [
        ("incoming", Hook::Prerouting, incoming),
        ("outgoing", Hook::Output, outgoing),
    ] {
        let chain = || name.to_owned();
        operations.push(Operation::AddChain {
            chain: chain(),
            base: Some(BaseChain {
                kind: ChainType::Filter,
                hook,
                priority: PRIORITY,
            }),
        });
        operations.extend(rules.into_iter().map(|it| Operation::AppendRule {
            chain: chain(),
            rule: Rule::new(link, it),
        }));
    }
    operations
}
