//! `Privileges` of a container spec: seccomp, AppArmor, SELinux and `no-new-privileges`.

use crate::{Dialect, Fields, ReadError};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use shoal_core::model::{ContainerSpec, seccomp::Seccomp};

pub(super) fn write(container: &ContainerSpec, dialect: Dialect) -> Value {
    let apparmor = match (container.apparmor.as_deref(), dialect) {
        (Some("unconfined"), _) => Some("disabled"),
        (profile, Dialect::Shoal) => profile,
        // Docker's services have no custom profiles.
        (_, Dialect::Engine) => None,
    };
    let mut object = json!({
        "NoNewPrivileges": container.no_new_privileges,
        "Seccomp": write_seccomp(container),
        "AppArmor": {"Mode": apparmor},
    });
    match dialect {
        // Shoal never sets SELinux labels.
        Dialect::Engine => object["SELinuxContext"] = json!({"Disable": true}),
        Dialect::Shoal => {
            object["SystemPaths"] = json!(container.system_paths_unconfined.then_some("unconfined"));
        }
    }
    object
}

pub(super) fn read(mut fields: Fields, container: &mut ContainerSpec) -> Result<(), ReadError> {
    container.no_new_privileges = fields.take("NoNewPrivileges")?;
    container.set_seccomp(read_seccomp(fields.object("Seccomp")?)?);
    let mut apparmor = fields.object("AppArmor")?;
    let modes = [("default", None), ("disabled", Some("unconfined"))];
    container.apparmor = apparmor.take_enum("Mode", &modes)?.flatten().map(str::to_owned);
    apparmor.finish()?;
    let mut selinux = fields.object("SELinuxContext")?;
    selinux.ignore(&["Disable"]);
    selinux.finish()?;
    fields.finish()
}

fn write_seccomp(container: &ContainerSpec) -> Value {
    match &container.seccomp_profile {
        Some(profile) => json!({"Mode": "custom", "Profile": STANDARD.encode(profile)}),
        None => json!({"Mode": container.seccomp_unconfined.then_some("unconfined")}),
    }
}

fn read_seccomp(mut fields: Fields) -> Result<Seccomp, ReadError> {
    let modes = ["default", "unconfined", "custom"].map(|mode| (mode, mode));
    let seccomp = match fields.take_enum("Mode", &modes)? {
        Some("custom") => {
            let bytes = STANDARD.decode(fields.take::<String>("Profile")?).ok();
            let json = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
            let json = json.ok_or_else(|| fields.invalid("Profile", "expected JSON in base64"))?;
            Seccomp::from_json(&json).map_err(|error| fields.invalid("Profile", error))?
        }
        Some("unconfined") => Seccomp::Unconfined,
        _ => Seccomp::Builtin,
    };
    fields.finish()?;
    Ok(seccomp)
}
