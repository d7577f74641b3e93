//! Reads the security and log options of a `HostConfig`.

use super::super::{
    document::{keys, text, texts},
    kernel::Kernel,
    resources::reject_first,
};
use crate::error::ApiError;
use serde_json::Value;
use shoal_core::model::{
    Bytes, ContainerSpec, LogSpec,
    seccomp::Seccomp,
    syntax::{SecurityOpt, parse_security_opt},
};
use shoal_docker_json::{Fields, container::log};

/// Docker log drivers that Shoal does not support.
const UNSUPPORTED_LOG_DRIVERS: [&str; 8] = [
    "awslogs", "etwlogs", "fluentd", "gcplogs", "gelf", "journald", "splunk", "syslog",
];

/// Applies `SecurityOpt`. Later options override earlier ones.
pub(super) fn security(
    options: &Value,
    kernel: &Kernel,
    container: &mut ContainerSpec,
) -> Result<(), ApiError> {
    // `disable` is an old spelling of `label=disable`.
    for option in texts(options).filter(|option| *option != "disable") {
        match parse_security_opt(option) {
            Some(SecurityOpt::NoNewPrivileges(on)) => container.no_new_privileges = on,
            Some(SecurityOpt::Label) if kernel.selinux => {
                return Err(ApiError::unsupported(format!(
                    "HostConfig.SecurityOpt {option:?}"
                )));
            }
            // Without SELinux, labels have no effect in Docker either.
            Some(SecurityOpt::NoLabel | SecurityOpt::Label) => {}
            Some(SecurityOpt::SystemPathsUnconfined) => container.system_paths_unconfined = true,
            Some(SecurityOpt::Seccomp(choice)) => container.set_seccomp(choice),
            // Clients send the profile's content, not its path.
            Some(SecurityOpt::SeccompProfile(json)) => {
                let invalid = |error| ApiError::bad_request(format!("HostConfig.SecurityOpt: {error}"));
                container.set_seccomp(Seccomp::from_json(json).map_err(invalid)?);
            }
            Some(SecurityOpt::Apparmor(profile)) => container.apparmor = Some(profile.to_owned()),
            None => {
                return Err(ApiError::bad_request(format!(
                    "invalid --security-opt: {option:?}"
                )));
            }
        }
    }
    Ok(())
}

/// Reads `LogConfig`.
pub(super) fn log(config: &Value) -> Result<LogSpec, ApiError> {
    let driver = text(&config["Type"]);
    let options = &config["Config"];
    let options = match driver {
        "none" => Value::Null,
        "" | "json-file" | "local" => {
            check_log_options(if driver.is_empty() { "json-file" } else { driver }, options)?;
            options.clone()
        }
        _ => options.clone(),
    };
    let log = log::read_options(driver, Fields::new("HostConfig.LogConfig.Config", options)?)?;
    log.ok_or_else(|| {
        if UNSUPPORTED_LOG_DRIVERS.contains(&driver) {
            ApiError::unsupported(format!("HostConfig.LogConfig.Type {driver:?}"))
        } else {
            ApiError::bad_request(format!("logger: no log driver named '{driver}' is registered"))
        }
    })
}

fn check_log_options(driver: &str, options: &Value) -> Result<(), ApiError> {
    if let Some(key) = keys(options).find(|key| !log::is_known_option(key)) {
        return Err(ApiError::bad_request(format!(
            "unknown log opt '{key}' for {driver} log driver"
        )));
    }
    let mode = text(&options["mode"]);
    let buffer = options["max-buffer-size"].as_str();
    reject_first([
        (
            !matches!(mode, "" | "blocking" | "non-blocking"),
            format!("logger: logging mode not supported: {mode}").as_str(),
        ),
        (
            buffer.is_some() && mode != "non-blocking",
            "logger: max-buffer-size option is only supported with 'mode=non-blocking'",
        ),
        (
            buffer.is_some_and(|size| size.parse::<Bytes>().is_err()),
            "error parsing option max-buffer-size",
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_inline_seccomp_profile() {
        let read = |option: String| {
            let mut container = ContainerSpec::default();
            let options = serde_json::json!(["seccomp=unconfined", option]);
            security(&options, &Kernel::default(), &mut container)?;
            Ok::<_, ApiError>((container.seccomp_unconfined, container.seccomp_profile))
        };
        let profile = r#"{"defaultAction":"SCMP_ACT_LOG"}"#;
        for separator in ['=', ':'] {
            let found = read(format!("seccomp{separator}{profile}")).unwrap();
            assert_eq!(found, (false, Some(profile.to_owned())));
        }
        assert!(read("seccomp=profile.json".to_owned()).is_err());
    }
}
