//! `Secrets` and `Configs` of a container spec: each entry names a secret or config (a payload) and the file
//! at which it is mounted.

use crate::{
    Dialect, Fields, ReadError,
    value::{list, omit_empty},
};
use serde_json::{Value, json};
use shoal_core::model::{PayloadKey, PayloadKind, PayloadUse};

/// Default file mode: read-only for all users in the container.
const DEFAULT_MODE: u32 = 0o444;

/// Returns the target as Docker shows it: just the file name if it is in the default directory.
pub fn file_name(used: &PayloadUse) -> &str {
    let relative = used.target.strip_prefix(default_dir(used.kind));
    relative
        .filter(|name| !name.contains('/'))
        .unwrap_or(&used.target)
}

/// Writes the references of one kind. `keys` has the IDs of `payloads` in the same order.
pub(super) fn write_all(
    payloads: &[PayloadUse],
    keys: &[PayloadKey],
    kind: PayloadKind,
    dialect: Dialect,
) -> Value {
    let mut ids = keys.iter().map(|key| key.payload.as_str());
    let all = payloads.iter().map(|used| (used, ids.next()));
    list(all.filter(|(used, _)| used.kind == kind), |(used, id)| {
        write(used, id, dialect)
    })
}

/// Takes `Secrets` and `Configs` from a container's fields.
pub(super) fn take_all(container: &mut Fields) -> Result<Vec<PayloadUse>, ReadError> {
    let secrets: Vec<_> = container.take_list("Secrets", |fields| read(fields, PayloadKind::Secret))?;
    let configs = container.take_list("Configs", |fields| read(fields, PayloadKind::Config))?;
    Ok([secrets, configs].concat())
}

fn write(used: &PayloadUse, id: Option<&str>, dialect: Dialect) -> Value {
    let (id_key, name_key) = json_keys(used.kind);
    let id = match dialect {
        // Docker's clients require an ID.
        Dialect::Engine => id.or(Some(&used.source)),
        Dialect::Shoal => id,
    };
    omit_empty(json!({
        id_key: id,
        name_key: used.source,
        "File": {"Name": file_name(used), "UID": used.uid.to_string(), "GID": used.gid.to_string(), "Mode": used.mode},
    }))
}

fn read(mut fields: Fields, kind: PayloadKind) -> Result<PayloadUse, ReadError> {
    let (id_key, name_key) = json_keys(kind);
    let id: String = fields.take(id_key)?;
    let source = fields.take_non_zero(name_key)?.unwrap_or(id);
    let mut file = fields.object("File")?;
    let name: String = file.take_non_zero("Name")?.unwrap_or_else(|| source.clone());
    let dir = if name.starts_with('/') || name.starts_with(PayloadUse::VARIABLE_PREFIX) {
        ""
    } else {
        default_dir(kind)
    };
    let used = PayloadUse {
        kind,
        source,
        target: format!("{dir}{name}"),
        uid: file.take_parsed("UID", "a number")?.unwrap_or(0),
        gid: file.take_parsed("GID", "a number")?.unwrap_or(0),
        mode: file.take_optional("Mode")?.unwrap_or(DEFAULT_MODE),
    };
    file.finish()?;
    fields.finish()?;
    Ok(used)
}

/// Returns the keys of a reference's ID and name.
fn json_keys(kind: PayloadKind) -> (&'static str, &'static str) {
    match kind {
        PayloadKind::Secret => ("SecretID", "SecretName"),
        PayloadKind::Config => ("ConfigID", "ConfigName"),
    }
}

/// Returns the directory of a relative target.
fn default_dir(kind: PayloadKind) -> &'static str {
    match kind {
        PayloadKind::Secret => "/run/secrets/",
        PayloadKind::Config => "/",
    }
}
