//! The types of the keys of `Config` and `HostConfig`, which determine how Docker prints them.
//!
//! Decoding checks the types, fills in zero values and omits those that Docker omits. Decoding a result again
//! does not change it.

use crate::error::ApiError;
use Kind::{Flag, List, Map, Nullable, Number, Object, OmitEmpty, Pair, Text, Words};
use serde_json::{Value, json};

/// The type of a JSON value.
#[derive(Clone, Copy, Debug)]
pub(in crate::containers) enum Kind {
    Flag,
    Number,
    Text,
    /// A list of strings, or one string.
    Words,
    /// Two numbers.
    Pair,
    List(&'static Kind),
    Map(&'static Kind),
    Object(&'static [(&'static str, Kind)]),
    /// A value for which null differs from the zero value.
    Nullable(&'static Kind),
    /// A value whose key is omitted if it is empty.
    OmitEmpty(&'static Kind),
}

const TEXTS: Kind = List(&Text);
const SET: Kind = Map(&Object(&[]));
const OPTIONAL_FLAG: Kind = OmitEmpty(&Flag);
const OPTIONAL_NUMBER: Kind = OmitEmpty(&Number);
const OPTIONAL_TEXT: Kind = OmitEmpty(&Text);
const OPTIONAL_MAP: Kind = OmitEmpty(&Map(&Text));
const RATES: Kind = List(&Object(&[("Path", Text), ("Rate", Number)]));

#[rustfmt::skip]
pub(in crate::containers) const CONFIG: Kind = Object(&[
    ("Hostname", Text), ("Domainname", Text), ("User", Text), ("Image", Text), ("WorkingDir", Text),
    ("AttachStdin", Flag), ("AttachStdout", Flag), ("AttachStderr", Flag),
    ("Tty", Flag), ("OpenStdin", Flag), ("StdinOnce", Flag),
    ("Env", TEXTS), ("Cmd", Words), ("Entrypoint", Words), ("Shell", OmitEmpty(&Words)), ("OnBuild", TEXTS),
    ("ExposedPorts", OmitEmpty(&SET)), ("Volumes", SET), ("Labels", Map(&Text)),
    ("ArgsEscaped", OPTIONAL_FLAG), ("NetworkDisabled", OPTIONAL_FLAG), ("MacAddress", OPTIONAL_TEXT),
    ("StopSignal", OPTIONAL_TEXT), ("StopTimeout", OmitEmpty(&Nullable(&Number))),
    ("Healthcheck", OmitEmpty(&Nullable(&Object(&[
        ("Test", OmitEmpty(&TEXTS)), ("Interval", OPTIONAL_NUMBER), ("Timeout", OPTIONAL_NUMBER),
        ("StartPeriod", OPTIONAL_NUMBER), ("StartInterval", OPTIONAL_NUMBER), ("Retries", OPTIONAL_NUMBER),
    ])))),
]);

#[rustfmt::skip]
pub(in crate::containers) const HOST_CONFIG: Kind = Object(&[
    // Lifecycle and streams.
    ("ContainerIDFile", Text), ("AutoRemove", Flag), ("ConsoleSize", Pair), ("Init", OmitEmpty(&Nullable(&Flag))),
    ("RestartPolicy", Object(&[("Name", Text), ("MaximumRetryCount", Number)])),
    ("LogConfig", Object(&[("Type", Text), ("Config", Map(&Text))])),
    // Networking.
    ("NetworkMode", Text), ("PublishAllPorts", Flag), ("Links", TEXTS), ("ExtraHosts", TEXTS),
    ("PortBindings", Map(&List(&Object(&[("HostIp", Text), ("HostPort", Text)])))),
    ("Dns", TEXTS), ("DnsOptions", TEXTS), ("DnsSearch", TEXTS),
    // Storage.
    ("Binds", TEXTS), ("VolumeDriver", Text), ("VolumesFrom", TEXTS), ("Mounts", OmitEmpty(&List(&MOUNT))),
    ("Tmpfs", OPTIONAL_MAP), ("StorageOpt", OPTIONAL_MAP), ("ReadonlyRootfs", Flag), ("ShmSize", Number),
    // Isolation.
    ("Annotations", OPTIONAL_MAP), ("CapAdd", Words), ("CapDrop", Words), ("GroupAdd", TEXTS), ("Privileged", Flag),
    ("CgroupnsMode", Text), ("IpcMode", Text), ("PidMode", Text), ("UTSMode", Text), ("UsernsMode", Text),
    ("Cgroup", Text), ("CgroupParent", Text), ("Isolation", Text), ("Runtime", OPTIONAL_TEXT),
    ("SecurityOpt", TEXTS), ("MaskedPaths", TEXTS), ("ReadonlyPaths", TEXTS), ("Sysctls", OPTIONAL_MAP),
    // Resources.
    ("CpuShares", Number), ("NanoCpus", Number), ("CpuPeriod", Number), ("CpuQuota", Number),
    ("CpuRealtimePeriod", Number), ("CpuRealtimeRuntime", Number), ("CpusetCpus", Text), ("CpusetMems", Text),
    ("Memory", Number), ("MemoryReservation", Number), ("MemorySwap", Number), ("MemorySwappiness", Nullable(&Number)),
    ("KernelMemory", OPTIONAL_NUMBER), ("KernelMemoryTCP", OPTIONAL_NUMBER),
    ("OomKillDisable", Nullable(&Flag)), ("OomScoreAdj", Number), ("PidsLimit", Nullable(&Number)),
    ("Ulimits", List(&Object(&[("Name", Text), ("Hard", Number), ("Soft", Number)]))),
    ("BlkioWeight", Number), ("BlkioWeightDevice", List(&Object(&[("Path", Text), ("Weight", Number)]))),
    ("BlkioDeviceReadBps", RATES), ("BlkioDeviceWriteBps", RATES),
    ("BlkioDeviceReadIOps", RATES), ("BlkioDeviceWriteIOps", RATES),
    ("Devices", List(&Object(&[("PathOnHost", Text), ("PathInContainer", Text), ("CgroupPermissions", Text)]))),
    ("DeviceCgroupRules", TEXTS),
    ("DeviceRequests", List(&Object(&[
        ("Driver", Text), ("Count", Number), ("DeviceIDs", TEXTS), ("Capabilities", List(&TEXTS)), ("Options", Map(&Text)),
    ]))),
    // Windows.
    ("CpuCount", Number), ("CpuPercent", Number), ("IOMaximumIOps", Number), ("IOMaximumBandwidth", Number),
]);

#[rustfmt::skip]
const MOUNT: Kind = Object(&[
    ("Type", OPTIONAL_TEXT), ("Source", OPTIONAL_TEXT), ("Target", OPTIONAL_TEXT), ("ReadOnly", OPTIONAL_FLAG),
    ("Consistency", OPTIONAL_TEXT),
    ("BindOptions", OmitEmpty(&Nullable(&Object(&[
        ("Propagation", OPTIONAL_TEXT), ("NonRecursive", OPTIONAL_FLAG), ("CreateMountpoint", OPTIONAL_FLAG),
        ("ReadOnlyNonRecursive", OPTIONAL_FLAG), ("ReadOnlyForceRecursive", OPTIONAL_FLAG),
    ])))),
    ("VolumeOptions", OmitEmpty(&Nullable(&Object(&[
        ("NoCopy", OPTIONAL_FLAG), ("Labels", OPTIONAL_MAP), ("Subpath", OPTIONAL_TEXT),
        ("DriverConfig", OmitEmpty(&Nullable(&Object(&[("Name", OPTIONAL_TEXT), ("Options", OPTIONAL_MAP)])))),
    ])))),
    ("TmpfsOptions", OmitEmpty(&Nullable(&Object(&[("SizeBytes", OPTIONAL_NUMBER), ("Mode", OPTIONAL_NUMBER)])))),
    ("ImageOptions", OmitEmpty(&Nullable(&Object(&[("Subpath", OPTIONAL_TEXT)])))),
]);

impl Kind {
    /// Decodes a value. `path` is its JSON path, for errors.
    pub(in crate::containers) fn decode(self, value: &Value, path: &str) -> Result<Value, ApiError> {
        let list = |kind: Self, items: &[Value]| items.iter().map(|item| kind.decode(item, path)).collect();
        match (self, value) {
            (Nullable(_) | Words | List(_) | Map(_), Value::Null) => Ok(Value::Null),
            (Nullable(kind) | OmitEmpty(kind), _) => kind.decode(value, path),
            (Flag, Value::Null) => Ok(json!(false)),
            (Number, Value::Null) => Ok(json!(0)),
            (Text, Value::Null) => Ok(json!("")),
            (Flag, Value::Bool(_)) | (Text, Value::String(_)) => Ok(value.clone()),
            (Number, Value::Number(number)) if number.is_i64() => Ok(value.clone()),
            (Words, Value::String(word)) => Ok(json!([word])),
            (Words, Value::Array(items)) => list(Text, items),
            (List(kind), Value::Array(items)) => list(*kind, items),
            (Pair, Value::Null | Value::Array(_)) => list(Number, &[value[0].clone(), value[1].clone()]),
            (Map(kind), Value::Object(entries)) => {
                let entry = |(key, value): (&String, &Value)| Ok((key.clone(), kind.decode(value, path)?));
                let entries: Result<_, ApiError> = entries.iter().map(entry).collect();
                entries.map(Value::Object)
            }
            (Object(keys), Value::Null | Value::Object(_)) => decode_object(keys, value, path),
            _ => Err(ApiError::bad_request(format!(
                "invalid JSON: {}: expected {}, found {:.100}",
                if path.is_empty() { "the body" } else { path },
                self.description(),
                value.to_string()
            ))),
        }
    }

    fn description(self) -> &'static str {
        match self {
            Flag => "true or false",
            Number => "an integer",
            Text => "a string",
            Words | Pair | List(_) => "an array",
            Map(_) | Object(_) => "an object",
            Nullable(kind) | OmitEmpty(kind) => kind.description(),
        }
    }

    fn omits(self, value: &Value) -> bool {
        match self {
            OmitEmpty(Nullable(_)) => value.is_null(),
            OmitEmpty(_) => super::is_empty(value),
            _ => false,
        }
    }
}

fn decode_object(keys: &[(&str, Kind)], object: &Value, path: &str) -> Result<Value, ApiError> {
    let mut decoded = serde_json::Map::new();
    for (name, kind) in keys {
        let path = format!("{path}.{name}");
        let value = kind.decode(&object[*name], path.trim_start_matches('.'))?;
        if !kind.omits(&value) {
            decoded.insert((*name).to_owned(), value);
        }
    }
    Ok(decoded.into())
}
