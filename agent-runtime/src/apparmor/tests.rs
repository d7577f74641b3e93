//! AppArmor tests against a fake host: a file lists the loaded profiles and a script acts as the parser.

use super::*;
use std::fs;

/// Creates a fake host whose parser is `script`. The script runs in the directory of the profile list.
fn host(directory: &tempfile::TempDir, script: Option<&str>) -> AppArmor {
    let dir = directory.path();
    fs::write(dir.join("profiles"), "docker-default (enforce)\n").unwrap();
    if let Some(script) = script {
        let script = format!("#!/bin/sh\ncd {} || exit 9\n{script}\n", dir.display());
        fs::write(dir.join("script"), script).unwrap();
        // Create the executable in a child process. If this process wrote it, a fork by another test could
        // inherit the open descriptor, and executing the file would fail with `ETXTBSY`.
        let mut install = std::process::Command::new("install");
        install.current_dir(dir).args(["-m", "755", "script", "parser"]);
        assert!(install.status().unwrap().success());
    }
    AppArmor::with_host(Some(Host {
        profiles_file: dir.join("profiles"),
        parsers: vec![dir.join("missing"), dir.join("parser")],
    }))
}

const LOADING_PARSER: &str = "cat >> said; echo \"$*\" >> said; echo 'shoal-default (enforce)' >> profiles";

#[tokio::test]
async fn host_without_apparmor_has_no_profile_or_problem() {
    let none = AppArmor::new(false);
    none.load().await;
    assert_eq!((none.profile().await, none.problem().await), (None, None));
}

#[tokio::test]
async fn reloads_profile_after_unload() {
    let directory = tempfile::tempdir().unwrap();
    let apparmor = host(&directory, Some(LOADING_PARSER));
    apparmor.load().await;
    assert_eq!(apparmor.profile().await.as_deref(), Some(PROFILE));
    let parser_log = || fs::read_to_string(directory.path().join("said")).unwrap();
    assert_eq!(parser_log(), format!("{POLICY}--replace --skip-cache\n"));
    assert_eq!(apparmor.profile().await.as_deref(), Some(PROFILE));
    assert_eq!(parser_log().matches("--replace").count(), 1);

    fs::write(directory.path().join("profiles"), "shoal-default-2 (enforce)\n").unwrap();
    assert_eq!(apparmor.profile().await.as_deref(), Some(PROFILE));
    assert_eq!(parser_log().matches("--replace").count(), 2);
    assert_eq!(apparmor.problem().await, None);
}

#[tokio::test]
async fn failure_to_replace_an_older_profile_is_reported_and_retried() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let apparmor = host(
        &directory,
        Some(&format!("test -e repaired || exit 1; {LOADING_PARSER}")),
    );
    fs::write(dir.join("profiles"), "shoal-default (enforce)\n").unwrap();
    apparmor.load().await;
    assert_eq!(apparmor.profile().await.as_deref(), Some(PROFILE));
    let problem = apparmor.problem().await.unwrap();
    assert!(problem.description.contains("may be outdated"), "{problem:?}");

    fs::write(dir.join("repaired"), "").unwrap();
    apparmor.last_failure.lock().await.as_mut().unwrap().at -= RETRY_INTERVAL;
    assert_eq!(apparmor.profile().await.as_deref(), Some(PROFILE));
    let parser_log = fs::read_to_string(dir.join("said")).unwrap();
    assert_eq!(parser_log, format!("{POLICY}--replace --skip-cache\n"));
    assert_eq!(apparmor.problem().await, None);
}

#[tokio::test]
async fn load_failure_is_reported_with_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let check = async |script: Option<&str>, description: &str, remedy: &str| {
        let apparmor = host(&directory, script);
        apparmor.load().await;
        assert_eq!(apparmor.profile().await, None);
        let problem = apparmor.problem().await.unwrap();
        assert!(
            problem.description.contains(description) && problem.remedy.contains(remedy),
            "{problem:?}"
        );
    };
    check(None, "not installed", "install the package apparmor").await;
    check(Some("exit 0"), "does not list it", "securityfs").await;
    check(
        Some("cat > /dev/null; echo no such; echo feature >&2; exit 3"),
        "exit status: 3: feature",
        "kernel's log",
    )
    .await;
}

#[tokio::test]
async fn failed_load_is_not_retried_per_container() {
    let directory = tempfile::tempdir().unwrap();
    let apparmor = host(&directory, Some("echo tried >> said; exit 1"));
    for _ in 0..3 {
        assert_eq!(apparmor.profile().await, None);
    }
    let parser_log = fs::read_to_string(directory.path().join("said")).unwrap();
    assert_eq!(parser_log, "tried\n");
}

#[test]
fn policy_defines_default_profile_name() {
    assert!(POLICY.contains(&format!("\nprofile {PROFILE} ")));
}

#[tokio::test]
async fn container_gets_profile_from_spec() {
    let directory = tempfile::tempdir().unwrap();
    let apparmor = host(&directory, Some(LOADING_PARSER));
    apparmor.load().await;
    fs::write(
        directory.path().join("profiles"),
        "shoal-default (enforce)\nmine (complain)\n",
    )
    .unwrap();
    let image = crate::PinnedImage {
        reference: String::new(),
        digest: String::new(),
    };
    let id = "ab".repeat(32).parse().unwrap();
    let mut spec = ContainerSpec::new(id, image, crate::Network::None);
    for (named, privileged, expect) in [
        (None, false, Ok(Some(PROFILE))),
        (None, true, Ok(None)),
        (Some("docker-default"), true, Ok(Some(PROFILE))),
        (Some("unconfined"), false, Ok(None)),
        (Some("mine"), false, Ok(Some("mine"))),
        (Some("min"), false, Err("apparmor_parser -r FILE")),
    ] {
        spec.apparmor = named.map(str::to_owned);
        spec.privileged = privileged;
        match (apparmor.profile_for(&spec).await, expect) {
            (Ok(found), Ok(expected)) => assert_eq!(found.as_deref(), expected, "{named:?}"),
            (Err(error), Err(expected)) => assert!(error.message.contains(expected), "{error}"),
            (found, _) => panic!("{named:?}: {found:?}"),
        }
    }
    let without = AppArmor::new(false).profile_for(&spec).await.unwrap_err();
    assert!(without.message.contains("has no AppArmor"), "{without}");
    spec.apparmor = Some("unconfined".to_owned());
    assert_eq!(AppArmor::new(false).profile_for(&spec).await, Ok(None));
}
