//! The table in `docs/swarm.md` of flag values that Docker accepts and Shoal rejects.
//!
//! Each row has examples, which a test runs through the argument parser and the managers' service validation.

use crate::{args::Arguments, commands::parse_spec};
use clap::{Parser, error::ErrorKind};
use shoal_core::request::validate;
use std::fmt::Write as _;

struct RejectedValues {
    command: &'static str,
    flag: &'static str,
    description: &'static str,
    instead: &'static str,
    rejected: &'static [&'static str],
    /// Similar values that are accepted. They show that a rejection is due to the value, not to the rest of
    /// the command.
    accepted: &'static [&'static str],
}

const ROWS: &[RejectedValues] = &[
    RejectedValues {
        command: "service create",
        flag: "log-driver",
        description: "drivers other than `json-file`, `local` and `journald`",
        instead: "the node keeps all logs; `shoal service logs` shows them",
        rejected: &[
            "none", "syslog", "gelf", "fluentd", "awslogs", "splunk", "gcplogs",
        ],
        accepted: &["json-file", "local", "journald"],
    },
    RejectedValues {
        command: "service create",
        flag: "log-opt",
        description: "options that the driver `json-file` does not have",
        instead: "`max-size` and `max-file`; its other options are accepted and have no effect",
        rejected: &["syslog-format=rfc5424", "fluentd-async=true"],
        accepted: &["max-size=1m", "max-file=2", "tag=web"],
    },
    RejectedValues {
        command: "service create",
        flag: "network",
        description: "`driver-opt=`, `link-local-ip=`, `gw-priority=`",
        instead: "`alias=`, `ip=`, `ip6=` and `mac-address=`; the first network provides egress",
        rejected: &[
            "name=a,driver-opt=b=c",
            "name=a,link-local-ip=169.254.1.1",
            "name=a,gw-priority=1",
        ],
        accepted: &["name=a,alias=b", "bridge"],
    },
    RejectedValues {
        command: "service create",
        flag: "mount",
        description: "`type=cluster`, `type=npipe`",
        instead: "the types `bind`, `volume`, `tmpfs` and `image`",
        rejected: &["type=cluster,src=data,dst=/a", "type=npipe,src=data,dst=/a"],
        accepted: &["type=volume,src=data,dst=/a"],
    },
    RejectedValues {
        command: "service create",
        flag: "stop-grace-period",
        description: "more than an hour",
        instead: "at most `1h`",
        rejected: &["61m"],
        accepted: &["1h"],
    },
    RejectedValues {
        command: "run",
        flag: "security-opt",
        description: "`label=` other than `label=disable`; `writable-cgroups=`",
        instead: "containers have no SELinux labels",
        rejected: &[
            "label=type:svirt_apache_t",
            "label=level:s0",
            "writable-cgroups=true",
        ],
        accepted: &["label=disable"],
    },
    RejectedValues {
        command: "run",
        flag: "ipc",
        description: "`none`",
        instead: "`private`, `shareable`, `host` or `container:NAME`",
        rejected: &["none"],
        accepted: &["private", "shareable", "host", "container:web"],
    },
    RejectedValues {
        command: "run",
        flag: "gpus",
        description: "`options=`",
        instead: "the node's CDI files describe its GPUs",
        rejected: &["all,options=a=b"],
        accepted: &["all"],
    },
    RejectedValues {
        command: "run",
        flag: "tmpfs",
        description: "`huge=`, `noswap`, and mount flags such as `remount` and `rshared`",
        instead: "`size=`, `mode=`, `uid=`, `gid=`, `nr_inodes=`, `exec`, `ro` and other common options",
        rejected: &["/a:huge=always", "/a:noswap", "/a:remount", "/a:rshared"],
        accepted: &["/a:size=1m,mode=700,uid=1,gid=1,nr_inodes=1k,exec,ro"],
    },
    RejectedValues {
        command: "network create",
        flag: "driver",
        description: "plugins",
        instead: "`overlay`, `bridge`, `macvlan` or `ipvlan`",
        rejected: &["weave"],
        accepted: &["overlay", "bridge", "macvlan", "ipvlan"],
    },
    RejectedValues {
        command: "service inspect",
        flag: "format",
        description: "nested templates (`define`, `template`, `block`), in other commands too",
        instead: "[all other actions](watching.md#output-templates)",
        rejected: &["{{define \"id\"}}{{.ID}}{{end}}", "{{template \"id\" .}}"],
        accepted: &["{{with .ID}}{{.}}{{end}}", "{{$id := .ID}}"],
    },
];

pub(super) fn table() -> String {
    let mut out = "| flag | values that only Docker accepts | in Shoal |\n|---|---|---|\n".to_owned();
    for row in ROWS {
        let RejectedValues {
            command,
            flag,
            description,
            instead,
            ..
        } = row;
        writeln!(out, "| `{command} --{flag}` | {description} | {instead} |").unwrap();
    }
    out
}

/// Returns the error for `value`, or `None` if it is accepted.
fn rejection(row: &RejectedValues, value: &str) -> Option<String> {
    let flag = format!("--{}={value}", row.flag);
    let words = ["shoal"].into_iter().chain(row.command.split(' '));
    if let Err(error) = Arguments::try_parse_from(words.chain([flag.as_str(), "name"])) {
        let kind = error.kind();
        assert!(
            matches!(kind, ErrorKind::ValueValidation | ErrorKind::InvalidValue),
            "{error}"
        );
        return Some(error.to_string());
    }
    if row.command != "service create" {
        return None;
    }
    let faults = validate::service(&parse_spec(&format!("{flag} name")).unwrap());
    faults.into_iter().next().map(|fault| fault.message)
}

#[test]
fn listed_values_are_rejected() {
    for row in ROWS {
        for value in row.rejected {
            assert!(rejection(row, value).is_some(), "--{} {value}", row.flag);
        }
        for value in row.accepted {
            assert_eq!(rejection(row, value), None, "--{} {value}", row.flag);
        }
    }
}
