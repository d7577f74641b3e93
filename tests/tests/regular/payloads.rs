//! Delivery of secrets and configs to containers, and per-task template expansion.
//!
//! The CLI commands have their own tests. These use the managers' API, on the same socket as `shoal`.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_api::{
    convert::error_details,
    v1::{self, control_client::ControlClient, payloads_client::PayloadsClient},
};
use shoal_core::model::{
    ContainerSpec, Labels, Mode, Mount, MountSource, PayloadKind, PayloadSpec, PayloadUse, ServiceSpec,
};
use shoal_tests::{Host, Lan, SLEEP, WAIT_TIMEOUT, cluster, finish, until};
use std::{fs, path::Path};
use tonic::transport::{Channel, Endpoint};

/// A value that occurs in no binary and no image.
const SECRET: &str = "wombat-9f2c71d0-marmalade";

/// Makes one RPC to the host's manager.
fn call_manager<T>(host: &Host, call: impl AsyncFnOnce(Channel) -> Result<T, tonic::Status>) -> Result<T> {
    let socket = host.external_path(&host.run_dir()).join("shoal.sock");
    let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display()))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let result = call(endpoint.connect().await?).await;
        result.map_err(|status| anyhow::anyhow!("{}", error_details(&status).message))
    })
}

fn create(host: &Host, kind: PayloadKind, name: &str, content: &[u8]) -> Result<String> {
    let spec = PayloadSpec {
        kind,
        name: name.to_owned(),
        labels: Labels::new(),
        template: content.starts_with(b"template"),
    };
    let request = v1::CreatePayloadRequest {
        spec: Some(spec.into()),
        content: content.to_vec(),
        request_id: String::new(),
    };
    let response = call_manager(host, async |channel| {
        PayloadsClient::new(channel).create_payload(request).await
    })?;
    Ok(response.into_inner().id)
}

fn payload_use(kind: PayloadKind, source: &str, target: &str, mode: u32) -> PayloadUse {
    PayloadUse {
        kind,
        source: source.to_owned(),
        target: target.to_owned(),
        uid: 7,
        gid: 8,
        mode,
    }
}

/// Creates a global service that sleeps.
fn create_service(host: &Host, container: ContainerSpec) -> Result<()> {
    let mut spec = ServiceSpec {
        name: "a".to_owned(),
        labels: [("tier".to_owned(), "front".to_owned())].into(),
        mode: Mode::Global,
        ..ServiceSpec::default()
    };
    spec.task.container = ContainerSpec {
        image: "busybox:1".to_owned(),
        args: Some(vec!["sleep".to_owned(), "1000000".to_owned()]),
        stop_grace: Some(std::time::Duration::ZERO),
        ..container
    };
    let request = v1::CreateServiceRequest {
        spec: Some(spec.into()),
        ..v1::CreateServiceRequest::default()
    };
    call_manager(host, async |channel| {
        ControlClient::new(channel).create_service(request).await
    })?;
    Ok(())
}

fn id(task: &Value) -> Result<&str> {
    task["ID"].as_str().context("no id")
}

/// Collects the files below a directory that contain `text`.
fn find_files_containing(dir: &Path, text: &str, found: &mut Vec<String>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            find_files_containing(&entry.path(), text, found)?;
        } else if kind.is_file() {
            // The file may have been removed in the meantime.
            let bytes = fs::read(entry.path()).unwrap_or_default();
            if bytes.windows(text.len()).any(|part| part == text.as_bytes()) {
                found.push(entry.path().display().to_string());
            }
        }
    }
    Ok(())
}

/// Triggers template errors that involve the value of the secret `key`: one when a service is created, and
/// one in the task of the service `failing` on node `w`.
fn fail_templates(manager: &Host) -> Result<()> {
    const ERROR: &str = "the service has no secret with this target";
    let always = r#"template {{secret "key"}} {{secret (secret "key")}}"#;
    let on_worker =
        r#"template {{secret "key"}} {{if eq .Node.Hostname "w"}}{{secret (secret "key")}}{{end}}"#;
    create(manager, PayloadKind::Config, "always", always.as_bytes())?;
    create(manager, PayloadKind::Config, "on-worker", on_worker.as_bytes())?;
    let flags = |config| {
        [
            "--detach",
            "--secret=key",
            "--constraint=node.hostname==w",
            "--restart-condition=none",
            "--config",
            config,
        ]
    };
    let rejected = manager.try_create("refused", &flags("always"), &SLEEP)?;
    let message = String::from_utf8([rejected.stdout, rejected.stderr].concat())?;
    ensure!(
        !rejected.status.success() && message.contains(ERROR) && !message.contains(SECRET),
        "{message}"
    );
    manager.create("failing", &flags("on-worker"), &SLEEP)?;
    until(
        "the task to report the error of its template",
        WAIT_TIMEOUT,
        || {
            let tasks = manager.shoal(&["service", "ps", "--no-trunc", "failing"])?;
            ensure!(tasks.contains(ERROR), "{tasks}");
            Ok(())
        },
    )
}

#[test]
fn payloads_reach_containers_and_never_touch_disk() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["m"], &["w"])?;
    let manager = &hosts[0];
    create(manager, PayloadKind::Secret, "key", SECRET.as_bytes())?;
    let template = b"template {{.Node.Hostname}} {{secret \"key\"}} {{env \"NODE\"}}";
    create(manager, PayloadKind::Config, "conf", template)?;
    let volume = Mount {
        source: MountSource::volume(Some("data-{{.Node.Hostname}}".to_owned()), false),
        target: "/data".to_owned(),
        read_only: false,
    };
    let container = ContainerSpec {
        read_only: true,
        hostname: Some("on-{{.Node.Hostname}}".to_owned()),
        env: [
            ("NODE", "{{index .Service.Labels \"tier\"}}-{{.Node.Hostname}}"),
            ("RULE", "{{ $labels.instance }}"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into(),
        mounts: vec![volume],
        payloads: vec![
            payload_use(PayloadKind::Secret, "key", "/run/secrets/key", 0o440),
            payload_use(PayloadKind::Secret, "key", "/run/secrets/again", 0o400),
            payload_use(PayloadKind::Config, "conf", "/etc/nginx/conf.d/x.conf", 0o444),
            payload_use(PayloadKind::Config, "conf", "/data/below/x.conf", 0o555),
        ],
        ..ContainerSpec::default()
    };
    create_service(manager, container)?;
    for task in manager.wait_running("a", 2)? {
        let node = task["Node"].as_str().context("no node")?;
        let script = "cat /run/secrets/key; echo; cat /etc/nginx/conf.d/x.conf; echo; cat /data/below/x.conf; echo; \
                      stat -c '%a %u %g' /run/secrets/key /run/secrets/again /data/below/x.conf; \
                      echo \"$(hostname) $NODE $RULE\"; \
                      echo x 2>/dev/null >/run/secrets/key || echo read-only; \
                      grep -c ' /run/secrets/key .*ro,.* - tmpfs ' /proc/self/mountinfo";
        let found = manager.shoal(&["exec", id(&task)?, "sh", "-c", script])?;
        let conf = format!("template {node} {SECRET} front-{node}");
        let expect = format!(
            "{SECRET}\n{conf}\n{conf}\n440 7 8\n400 7 8\n555 7 8\non-{node} front-{node} {{{{ $labels.instance }}}}\nread-only\n1"
        );
        ensure!(found.trim() == expect, "{found}\nexpected:\n{expect}");
    }
    let volumes = hosts[1].shoal(&["volume", "ls", "-q"])?;
    ensure!(volumes.lines().any(|name| name == "data-w"), "{volumes}");
    fail_templates(manager)?;
    for args in [
        &["service", "inspect", "a", "failing"][..],
        &["service", "ps", "--no-trunc", "a", "failing"],
        &["service", "ps", "--no-trunc", "--format", "json", "a", "failing"],
        &["service", "why", "failing"],
        &["events", "--since", "1h", "--until", "0s"],
        &["events", "--since", "1h", "--until", "0s", "--format", "json"],
    ] {
        let output = manager.shoal_output(args)?;
        let shown = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            shown.contains("failing") && !shown.contains(SECRET),
            "{args:?}: {shown}"
        );
    }
    let mut found = Vec::new();
    for host in &hosts {
        find_files_containing(host.dir(), SECRET, &mut found)?;
        find_files_containing(&host.external_path(&host.run_dir()), SECRET, &mut found)?;
    }
    ensure!(found.is_empty(), "the secret is in {found:#?}");
    finish(hosts)
}

#[test]
fn new_content_updates_service_and_invalid_input_is_rejected() -> Result<()> {
    let host = Host::with_busybox("payloads")?;
    let reference = create(&host, PayloadKind::Config, "conf", b"one")?;
    let large = create(&host, PayloadKind::Config, "large", &[0; 1_024_001]);
    let error = large
        .err()
        .context("the oversized config was accepted")?
        .to_string();
    ensure!(
        error == "expected at most 1000 KiB, found 1024001 bytes",
        "{error}"
    );
    let container = |target: &str| ContainerSpec {
        payloads: vec![payload_use(PayloadKind::Config, "conf", target, 0o444)],
        env: [("A".to_owned(), format!("{{{{{target}}}}}"))].into(),
        ..ContainerSpec::default()
    };
    let wrong = create_service(&host, container(".Task.Number"))
        .err()
        .context("the invalid template was accepted")?;
    ensure!(
        wrong
            .to_string()
            .starts_with("{{.Task.Number}}: unknown template field"),
        "{wrong}"
    );
    create_service(&host, container("/conf"))?;
    let before = host.wait_running("a", 1)?;
    let request = v1::GetPayloadRequest {
        kind: v1::PayloadKind::Config.into(),
        reference: reference.clone(),
    };
    let updated = call_manager(&host, async |channel| {
        let mut payloads = PayloadsClient::new(channel);
        let found = payloads.get_payload(request).await?.into_inner();
        let payload = found.payload.and_then(|summary| summary.payload);
        let meta = payload.and_then(|payload| payload.meta).unwrap_or_default();
        let request = v1::UpdatePayloadRequest {
            kind: v1::PayloadKind::Config.into(),
            reference,
            version: meta.version,
            content: Some(b"two".to_vec()),
            ..v1::UpdatePayloadRequest::default()
        };
        payloads.update_payload(request).await
    })?;
    ensure!(
        updated.into_inner().services == ["a"],
        "the service was not updated"
    );
    until("the new content to be there", WAIT_TIMEOUT, || {
        let tasks = host.wait_running("a", 1)?;
        ensure!(tasks[0]["ID"] != before[0]["ID"], "{tasks:#?}");
        let found = host.shoal(&["exec", id(&tasks[0])?, "cat", "/conf"])?;
        ensure!(found == "two", "{found}");
        Ok(())
    })?;
    host.finish()
}

#[test]
fn container_restarted_without_manager_keeps_secret() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["m"], &["w"])?;
    create(&hosts[0], PayloadKind::Secret, "key", SECRET.as_bytes())?;
    let container = ContainerSpec {
        payloads: vec![payload_use(PayloadKind::Secret, "key", "/run/secrets/key", 0o400)],
        ..ContainerSpec::default()
    };
    create_service(&hosts[0], container)?;
    hosts[0].wait_running("a", 2)?;
    hosts[0].kill_daemon()?;
    let worker = &hosts[1];
    let pid = || -> Result<String> {
        let rows = shoal_tests::json_lines(&worker.shoal(&["ps", "--format", "json"])?)?;
        let row = rows.first().context("nothing runs")?;
        Ok(row["Pid"].to_string().trim_matches('"').to_owned())
    };
    let before = pid()?;
    worker.signal("-9", &before)?;
    until("the task to run again", WAIT_TIMEOUT, || {
        let now = pid()?;
        ensure!(
            now != before && now.parse::<u32>().is_ok_and(|pid| pid > 1),
            "{now}"
        );
        let found = fs::read_to_string(format!("/proc/{now}/root/run/secrets/key"))?;
        ensure!(found == SECRET, "{found}");
        Ok(())
    })?;
    hosts[0].start_daemon()?;
    finish(hosts)
}
