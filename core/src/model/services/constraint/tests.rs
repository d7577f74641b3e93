//! Table tests of constraint parsing and matching against one node. The scheduler's use of constraints is
//! covered by its scenario scripts.

use super::*;
use crate::model::{
    Availability, Labels, Meta, NodeDescription, NodeSpec, NodeState, NodeStatus, Platform, Role, Timestamp,
    WallTime,
};

fn node() -> Node {
    let labels = |key: &str, value: &str| Labels::from([(key.to_owned(), value.to_owned())]);
    Node {
        id: "0123456789abcdefghijklmno".parse().unwrap(),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: labels("Zone", "East"),
            role: Role::Worker,
            availability: Availability::Active,
        },
        description: Some(NodeDescription {
            hostname: "n1".to_owned(),
            platform: Platform {
                os: "linux".to_owned(),
                arch: "x86_64".to_owned(),
            },
            engine_labels: labels("disk", "ssd"),
            address: "10.1.2.3".to_owned(),
            ..NodeDescription::default()
        }),
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            since: WallTime(0),
            at: Timestamp::ZERO,
            avoided: false,
            awaits_managers: false,
        },
        manager: None,
        key_digest: None,
        root_step: 0,
    }
}

#[test]
fn matches_as_swarm_does() {
    for (text, expect) in [
        ("node.id==0123456789abcdefghijklmno", true),
        ("node.id != 0123456789abcdefghijklmno", false),
        ("node.hostname==N1", true),
        ("node.role == worker", true),
        ("node.role==manager", false),
        ("node.role!=manager", true),
        ("node.platform.os==Linux", true),
        ("node.platform.arch==amd64", true),
        ("node.platform.arch==arm64", false),
        ("node.labels.Zone==east", true),
        ("node.labels.zone==east", false),
        ("node.labels.none!=east", true),
        ("engine.labels.disk==SSD", true),
        ("engine.labels.disk!=ssd", false),
        ("node.ip==10.1.2.3", true),
        ("node.ip==10.0.0.0/8", true),
        ("node.ip==10.1.3.0/24", false),
        ("node.ip!=192.168.0.0/16", true),
        ("node.ip==0.0.0.0/0", true),
        ("node.ip==fe80::/10", false),
    ] {
        let constraint: Constraint = text.parse().unwrap();
        assert_eq!(constraint.matches(&node()), expect, "{text}");
        assert_eq!(constraint.to_string().parse(), Ok(constraint), "{text}");
    }
}

#[test]
fn rejects_invalid_constraints() {
    for text in [
        "",
        "node.role",
        "node.role=manager",
        "node.rule==manager",
        "node.labels.==x",
        "node.labels.a==",
        "node.labels.a==a;b",
        "node.ip==10.0.0.0/33",
        "node.ip==here",
        "role==manager",
    ] {
        assert!(text.parse::<Constraint>().is_err(), "{text:?}");
    }
}

#[test]
fn unknown_key_matches_no_node_and_keeps_its_text() {
    for text in ["node.label==a", "node.label!=a"] {
        let parsed = parse_all(&[text.to_owned()]).remove(0);
        assert!(!parsed.matches(&node()), "{text}");
        assert_eq!(parsed.to_string(), text);
    }
}

#[test]
fn matches_sets_and_presence() {
    for (text, expect) in [
        ("node.labels.Zone in (west, east)", true),
        ("node.labels.Zone in(west)", false),
        ("node.labels.Zone not in (west,east)", false),
        ("node.labels.none notin (east)", true),
        ("node.platform.arch in (aarch64, x86_64)", true),
        ("node.ip in (192.168.0.0/16, 10.0.0.0/8)", true),
        ("engine.labels.disk exists", true),
        ("node.labels.none exists", false),
        ("node.labels.none not exists", true),
    ] {
        let constraint: Constraint = text.parse().unwrap();
        assert_eq!(constraint.matches(&node()), expect, "{text}");
    }
    for text in [
        "node.id in ()",
        "node.id in (a,)",
        "node.id in (a",
        "node.id in a",
        "node.ip in (x)",
        "exists",
    ] {
        assert!(text.parse::<Constraint>().is_err(), "{text}");
    }
}

proptest::proptest! {
    #[test]
    fn a_parsed_constraint_survives_formatting(text in r"node\.(id|labels\.[aé ]{1,2}) ?(not )?(in ?\([aé, ()]{0,5}\)|exists|[=!a]{1,4})") {
        if let Ok(constraint) = text.parse::<Constraint>() {
            proptest::prop_assert_eq!(constraint.to_string().parse(), Ok(constraint));
        }
    }
}
