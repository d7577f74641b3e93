//! Fuzzes the DNS server. Any input gets a response of bounded length, is forwarded, or is ignored. The table
//! has several kinds of names, to cover all response paths.

use std::net::IpAddr;
use std::sync::LazyLock;

use shoal_overlay_net::desired::NetworkId;
use shoal_overlay_net::message::{GroupNames, Update};
use shoal_overlay_net::serve::answer::{Outcome, Transport, answer, is_response_to, servfail};
use shoal_overlay_net::serve::names::Names;

static NAMES: LazyLock<(Names, [NetworkId; 2])> = LazyLock::new(names);

/// Called by the fuzz target, and with random input by `tests/fuzz.rs`.
pub(crate) fn question(bytes: &[u8]) {
    let (names, networks) = &*NAMES;
    for (transport, max_len) in [(Transport::Udp, 4096), (Transport::Tcp, usize::from(u16::MAX))] {
        for network in networks {
            let outcome = answer(names, std::slice::from_ref(network), bytes, transport, 3);
            if let Outcome::Answer(answer) = outcome {
                assert!(answer.len() <= max_len, "{} bytes", answer.len());
                assert_eq!(answer[..2], bytes[..2], "the response has another id");
                assert!(answer[2] & 0x80 != 0, "the response flag is not set");
            }
        }
    }
    is_response_to(bytes, bytes, 7);
    servfail(bytes);
}

/// Returns records for two networks, one of them internal, with many, few and no addresses.
fn names() -> (Names, [NetworkId; 2]) {
    let networks: [NetworkId; 2] = ["blue", "inner"].map(|name| name.parse().expect("an id"));
    let many: Vec<IpAddr> = (1..=250).map(|host| [10, 0, 0, host].into()).collect();
    let records = [
        ("tasks.web", many),
        ("web", vec![[10, 0, 1, 1].into()]),
        ("none", Vec::new()),
    ];
    let group = GroupNames {
        network: networks[0].clone(),
        records: records
            .map(|(name, addresses)| (name.parse().expect("a name"), addresses))
            .into(),
    };
    let mut names = Names::default();
    names.apply(&Update {
        pools: Some(vec!["10.0.0.0/8".parse().expect("a subnet")]),
        networks: vec![
            (networks[0].clone(), Some(false)),
            (networks[1].clone(), Some(true)),
        ],
        groups: vec![("g".parse().expect("an id"), Some(group))],
        ..Update::default()
    });
    (names, networks)
}
