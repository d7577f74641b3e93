//! dive saves an image, and pairs the files of each layer with a step of the image's history.

use super::{ResponseStream, build};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use shoal_tests::{Host, text};
use std::fs;

pub(super) fn replay(host: &Host) -> Result<()> {
    let dockerfile = "FROM busybox:1\nRUN echo a >/wasted\nENV A=b\nRUN rm /wasted\n";
    build(host, "layers:1", dockerfile)?;
    let dir = host.dir().join("saved");
    let archive = ResponseStream::open(host, "/images/get?names=layers%3A1")?;
    tar::Archive::new(archive.0).unpack(&dir)?;
    let read = |name: &str| anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(dir.join(name))?)?);
    let manifest = &read("manifest.json")?[0];
    let config = read(&text(manifest, "Config"))?;
    let history = config["history"].as_array().context("no history")?;
    let steps: Vec<_> = history
        .iter()
        .filter(|step| step["empty_layer"] != true)
        .collect();
    let layers: Vec<String> = serde_json::from_value(manifest["Layers"].clone())?;
    ensure!(layers.len() == 3 && steps.len() == 3, "{manifest:#} {config:#}");
    for (index, command, file) in [(1, "echo a", "wasted"), (2, "rm /wasted", ".wh.wasted")] {
        ensure!(text(steps[index], "created_by").contains(command), "{config:#}");
        // A layer may be compressed, which tar(1) detects.
        let files = host.run("tar", &format!("-tf {}", dir.join(&layers[index]).display()))?;
        let mut names = files.lines().map(|name| name.trim_start_matches("./"));
        ensure!(names.any(|name| name == file), "layer {index}: {files}");
    }
    Ok(())
}
