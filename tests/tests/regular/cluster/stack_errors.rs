//! An invalid stack is rejected before anything changes.

use super::compose_file;
use anyhow::{Result, ensure};
use shoal_tests::{Host, SLEEP};
use std::fs;

/// Invalid stacks, each as: extra keys of the service `web`, the rest of the file, and part of the expected
/// error.
const MISTAKES: &[(&str, &str, &str)] = &[
    (
        "secrets: [a]",
        "secrets: { a: { external: true } }",
        "shoal secret create",
    ),
    (
        "configs: [a]",
        "configs: { a: { external: true } }",
        "shoal config create",
    ),
    ("secrets: [a]", "secrets: { a: { file: large } }", "500 KiB"),
    ("configs: [a]", "configs: { a: { file: large } }", "1000 KiB"),
    (
        "configs: [a, { source: b, target: /a }]",
        "configs: { a: { content: x }, b: { content: y } }",
        "/a",
    ),
    (
        "depends_on: [db]",
        "  db: { image: 'busybox:1', depends_on: [web] }",
        "which waits for it",
    ),
    ("hostname: '{{.Node.Color}}'", "", "unknown template field"),
    (
        "configs: [a]",
        "configs: { a: { content: '{{secret \"absent\"}}', template_driver: golang } }",
        "absent",
    ),
    (
        "volumes: ['a:/a']",
        "volumes: { a: { driver: 'rex ray' } }",
        "a plugin's name as the volume driver",
    ),
];

#[test]
fn rejected_stack_leaves_nothing() -> Result<()> {
    let host = Host::with_busybox("refusals")?;
    fs::write(host.dir().join("large"), vec![b'x'; 1000 * 1024 + 1])?;
    for (keys, rest, expected) in MISTAKES {
        let stack = format!(
            "services:\n  fine: {{ image: 'busybox:1' }}\n  web: {{ image: 'busybox:1', {keys} }}\n{rest}"
        );
        let error = host.shoal_fails(
            1,
            &[
                "stack",
                "deploy",
                "-d",
                "-c",
                &compose_file(&host, &stack)?,
                "app",
            ],
        )?;
        ensure!(error.contains(expected), "{stack}\n{error}");
    }
    for kind in ["stack", "service", "network", "secret", "config", "volume"] {
        let listed = host.shoal(&[kind, "ls", "--format", "{{.Name}}"])?;
        ensure!(!listed.contains("app"), "{listed}");
    }
    host.finish()
}

#[test]
fn excess_cpu_limit_is_rejected_only_for_standalone_containers() -> Result<()> {
    let host = Host::with_busybox("limits")?;
    host.create("web", &["--limit-cpu=1000", "--shm-size=8m"], &SLEEP)?;
    let mount = host.shoal(&["exec", "web.1", "grep", " /dev/shm ", "/proc/mounts"])?;
    ensure!(mount.contains("size=8192k"), "{mount}");
    let error = host.shoal_fails(
        125,
        &[
            "run",
            "--rm",
            "--network=none",
            "--cpus=1000",
            "busybox:1",
            "true",
        ],
    )?;
    ensure!(error.contains("this host has"), "{error}");
    host.finish()
}
