//! Parses security options: `NAME[=VALUE]`, or `NAME:VALUE` as in older versions of Docker.

use crate::model::seccomp::Seccomp;

/// A security option that Shoal recognizes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecurityOpt<'a> {
    NoNewPrivileges(bool),
    /// `seccomp=builtin` or `seccomp=unconfined`.
    Seccomp(Seccomp),
    /// Any other value of `seccomp`, possibly empty: a path in flags and Compose files, JSON in Docker's API.
    SeccompProfile(&'a str),
    SystemPathsUnconfined,
    /// The name of a profile, or `unconfined`.
    Apparmor(&'a str),
    /// `label=disable`. A no-op, because containers have no SELinux labels.
    NoLabel,
    /// Any other value of `label`. SELinux labels are not implemented.
    Label,
}

/// Parses a security option. Returns `None` for an unknown name or an invalid value.
pub fn parse_security_opt(text: &str) -> Option<SecurityOpt<'_>> {
    Some(match text.split_once(['=', ':']).unwrap_or((text, "")) {
        ("no-new-privileges", "" | "true" | "True" | "1") => SecurityOpt::NoNewPrivileges(true),
        ("no-new-privileges", "false" | "False" | "0") => SecurityOpt::NoNewPrivileges(false),
        ("seccomp", "unconfined") => SecurityOpt::Seccomp(Seccomp::Unconfined),
        ("seccomp", "builtin") => SecurityOpt::Seccomp(Seccomp::Builtin),
        ("seccomp", profile) => SecurityOpt::SeccompProfile(profile),
        ("systempaths", "unconfined") => SecurityOpt::SystemPathsUnconfined,
        ("apparmor", profile) if !profile.is_empty() => SecurityOpt::Apparmor(profile),
        ("label", "disable") => SecurityOpt::NoLabel,
        ("label", _) => SecurityOpt::Label,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_value_may_contain_separators(separator in "[=:]", value in "[=:{ä].*") {
            let seccomp = format!("seccomp{separator}{value}");
            let apparmor = format!("apparmor{separator}{value}");
            proptest::prop_assert_eq!(parse_security_opt(&seccomp), Some(SecurityOpt::SeccompProfile(&value)));
            proptest::prop_assert_eq!(parse_security_opt(&apparmor), Some(SecurityOpt::Apparmor(&value)));
            proptest::prop_assert_eq!(parse_security_opt(&value), None);
        }
    }
}
