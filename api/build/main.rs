//! Compiles the protos and generates the access table from each RPC's `allow` and `route` options.
//!
//! The build fails for an RPC without an allowed role, so that authorization cannot be forgotten.

mod stubs;

use prost_reflect::{DescriptorPool, DynamicMessage, ExtensionDescriptor, MethodDescriptor, Value};
use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs,
    io::{self, Write as _},
    path::PathBuf,
};

/// Messages that contain secrets. `src/redact.rs` implements their `Debug`.
const REDACTED: [&str; 14] = [
    ".shoal.v1.CreatePayloadRequest",
    ".shoal.v1.GetPayloadResponse",
    ".shoal.v1.GetUnlockKeyResponse",
    ".shoal.v1.ImageBuildSecret",
    ".shoal.v1.IssuedToken",
    ".shoal.v1.LoginRequest",
    ".shoal.v1.OwnPayload",
    ".shoal.v1.PassedCall",
    ".shoal.v1.PayloadVersion",
    ".shoal.v1.RegistryLogin",
    ".shoal.v1.SecretText",
    ".shoal.v1.TaskPayload",
    ".shoal.v1.UnlockRequest",
    ".shoal.v1.UpdatePayloadRequest",
];

const FILES: [&str; 35] = [
    "access",
    "addresses",
    "alerts",
    "audit",
    "automation",
    "bootstrap",
    "ca",
    "cluster_backup",
    "containers",
    "control",
    "dashboard",
    "data_jobs",
    "dispatcher",
    "errors",
    "events",
    "history",
    "host_paths",
    "images",
    "local",
    "mirrors",
    "needs",
    "nouns",
    "operations",
    "payloads",
    "problems",
    "raft",
    "review",
    "routing",
    "storage",
    "streams",
    "usage",
    "users",
    "volume_archives",
    "volumes",
    "watch",
];

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    writeln!(io::stdout(), "cargo::rerun-if-changed=proto")?;
    let descriptors = out.join("shoal.bin");
    let protos: Vec<String> = FILES
        .iter()
        .map(|name| format!("proto/shoal/v1/{name}.proto"))
        .collect();
    config()
        .bytes([
            ".shoal.v1.ContainerPathReadResponse",
            ".shoal.v1.DataJobEvent",
            ".shoal.v1.DataJobRequest",
            ".shoal.v1.ImageBytes",
            ".shoal.v1.PassedAnswer",
            ".shoal.v1.PassedCall",
            ".shoal.v1.RaftEnvelope",
            ".shoal.v1.RaftSnapshotChunk",
        ])
        .skip_debug(REDACTED)
        .type_attribute(
            ".shoal.v1.AuditRecord",
            "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]",
        )
        .file_descriptor_set_path(&descriptors)
        .compile_protos(&protos, &["proto".to_owned()])
        .map_err(add_install_hint)?;
    let buildkit =
        ["control", "filesync", "gateway", "secrets"].map(|name| format!("proto/buildkit/{name}.proto"));
    config()
        .bytes([".moby.filesync.v1.Packet"])
        .skip_debug([
            ".moby.buildkit.secrets.v1.GetSecretResponse",
            ".moby.filesync.v1.CredentialsResponse",
        ])
        .compile_protos(&buildkit, &["proto/buildkit".to_owned()])
        .map_err(add_install_hint)?;
    let pool = DescriptorPool::decode(fs::read(&descriptors)?.as_slice())?;
    fs::write(out.join("descriptors.bin"), without_comments(&pool))?;
    fs::write(out.join("access_table.rs"), access_table(&pool)?)?;
    fs::write(out.join("request_ids.rs"), request_ids(&pool)?)?;
    fs::write(out.join("audit_table.rs"), audit_table(&pool)?)?;
    Ok(())
}

fn config() -> prost_build::Config {
    let mut config = prost_build::Config::new();
    config
        .btree_map(["."])
        .service_generator(Box::new(stubs::StubGenerator));
    config
}

/// Adds the name of the package to install to the error for missing standard `.proto` files, which Debian
/// packages separately from protoc. The error for a missing protoc already names its package.
fn add_install_hint(error: io::Error) -> Box<dyn Error> {
    if error
        .to_string()
        .contains("google/protobuf/descriptor.proto: File not found")
    {
        return format!("install libprotobuf-dev (Debian, Ubuntu) or protobuf-devel (Fedora): {error}")
            .into();
    }
    error.into()
}

/// Encodes the descriptors without comments and source positions, which are most of their size.
fn without_comments(pool: &DescriptorPool) -> Vec<u8> {
    let mut file: Vec<_> = pool.file_descriptor_protos().cloned().collect();
    file.iter_mut().for_each(|file| file.source_code_info = None);
    prost_reflect::prost::Message::encode_to_vec(&prost_types::FileDescriptorSet { file })
}

/// Generates a slice of (path, allowed roles, route), sorted by path for binary search.
fn access_table(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let allow = pool
        .get_extension_by_name("shoal.v1.allow")
        .ok_or("option shoal.v1.allow is not declared")?;
    let route = pool
        .get_extension_by_name("shoal.v1.route")
        .ok_or("option shoal.v1.route is not declared")?;
    let mut rows = Vec::new();
    for service in pool.services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            let roles = allowed_roles(&allow, &method)?;
            if roles.is_empty() {
                return Err(format!("{path} has no allowed role: add `option (allow) = …`").into());
            }
            rows.push((path, roles.join(", "), method_route(&route, &method)?));
        }
    }
    rows.sort();
    let mut text = String::from("&[\n");
    for (path, roles, route) in rows {
        writeln!(text, "    (\"{path}\", &[{roles}], {route}),")?;
    }
    text.push_str("]\n");
    Ok(text)
}

/// Generates a slice of (path, field number of `request_id`) for the RPCs whose requests have that field,
/// sorted by path.
fn request_ids(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut rows = Vec::new();
    for service in pool.services() {
        for method in service.methods() {
            if let Some(field) = method.input().get_field_by_name("request_id") {
                rows.push((
                    format!("/{}/{}", service.full_name(), method.name()),
                    field.number(),
                ));
            }
        }
    }
    rows.sort();
    let mut text = String::from("&[\n");
    for (path, number) in rows {
        writeln!(text, "    (\"{path}\", {number}),")?;
    }
    text.push_str("]\n");
    Ok(text)
}

/// Generates a slice of (path, recorded fields) for the audited RPCs, sorted by path.
fn audit_table(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let audit = pool
        .get_extension_by_name("shoal.v1.audit")
        .ok_or("option shoal.v1.audit is not declared")?;
    let mut rows = Vec::new();
    for method in pool
        .services()
        .flat_map(|service| Vec::from_iter(service.methods()))
    {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let options = method.options();
        if options.has_extension(&audit) {
            let mut fields = String::new();
            for field in options
                .get_extension(&audit)
                .as_str()
                .unwrap_or_default()
                .split_whitespace()
            {
                let numbers =
                    field_numbers(&method, field).ok_or(format!("{path} has no string field {field}"))?;
                write!(fields, "&{numbers:?}, ")?;
            }
            rows.push(format!("({path:?}, &[{fields}]),\n"));
        } else if method.input().get_field_by_name("request_id").is_some() {
            return Err(format!("{path} is a write: add `option (audit) = …`").into());
        }
    }
    rows.sort();
    Ok(format!("&[\n{}]\n", rows.concat()))
}

/// Converts the dotted path of a request's string field to field numbers.
fn field_numbers(method: &MethodDescriptor, path: &str) -> Option<Vec<u32>> {
    let mut kind = prost_reflect::Kind::Message(method.input());
    let mut numbers = Vec::new();
    for name in path.split('.') {
        let field = kind.as_message()?.get_field_by_name(name)?;
        numbers.push(field.number());
        kind = field.kind();
    }
    (kind == prost_reflect::Kind::String).then_some(numbers)
}

fn allowed_roles(
    allow: &ExtensionDescriptor,
    method: &MethodDescriptor,
) -> Result<Vec<String>, Box<dyn Error>> {
    let options: DynamicMessage = method.options();
    let Value::List(values) = options.get_extension(allow).into_owned() else {
        return Err("option shoal.v1.allow is not a list".into());
    };
    values
        .iter()
        .map(|value| match value.as_enum_number() {
            Some(1) => Ok("Access::Anyone".to_owned()),
            Some(2) => Ok("Access::Worker".to_owned()),
            Some(3) => Ok("Access::Manager".to_owned()),
            Some(4) => Ok("Access::Admin".to_owned()),
            Some(5) => Ok("Access::Socket".to_owned()),
            Some(6) => Ok("Access::Owner".to_owned()),
            Some(7) => Ok("Access::Viewer".to_owned()),
            Some(8) => Ok("Access::Operator".to_owned()),
            other => Err(format!("{} allows an unknown role {other:?}", method.full_name()).into()),
        })
        .collect()
}

fn method_route(
    route: &ExtensionDescriptor,
    method: &MethodDescriptor,
) -> Result<&'static str, Box<dyn Error>> {
    let options: DynamicMessage = method.options();
    match options.get_extension(route).as_enum_number() {
        Some(1) => Ok("Route::Here"),
        Some(2) => Ok("Route::Read"),
        Some(3) => Ok("Route::Leader"),
        Some(4) => Ok("Route::Node"),
        _ => Err(format!("{} has no route: add `option (route) = …`", method.full_name()).into()),
    }
}
