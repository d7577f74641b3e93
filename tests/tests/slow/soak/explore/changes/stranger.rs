//! The commands of another project that has the stack's name.

use super::super::testbed::Testbed;
use anyhow::{Result, ensure};
use serde_json::json;

const FILE: &str = "/srv/stranger/shop/compose.yaml";

const COMMANDS: [&str; 12] = [
    "up -d",
    "down",
    "down --volumes",
    "stop web",
    "restart web",
    "kill web",
    "pause web",
    "scale web=0",
    "rm --force --stop web",
    "run --rm blog true",
    "exec web touch /stranger",
    "cp /srv/stranger/shop/compose.yaml web:/stranger",
];

/// Checks that each command is refused, and names the other project. The next observation shows whether one has changed anything.
pub(super) fn check_refusals(testbed: &Testbed) -> Result<()> {
    let client = &testbed.client;
    let file = json!({
        "x-shoal": {"targets": {"prod": {"context": "admin"}}},
        "services": {"blog": {"image": "busybox:1", "volumes": ["tables:/data"]}},
        "volumes": {"tables": {}},
    });
    client.write_file(FILE, file.to_string())?;
    for command in COMMANDS {
        let line = format!("compose --to prod -f {FILE} {command}");
        let output = client.shoal_output(&Vec::from_iter(line.split(' ')))?;
        let names_owner = String::from_utf8_lossy(&output.stderr).contains("no service in common");
        ensure!(!output.status.success() && names_owner, "{command}: {output:?}");
    }
    Ok(())
}
