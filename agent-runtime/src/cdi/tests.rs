//! Tests for CDI files as driver tools write them, and for invalid ones.

use std::path::Path;

use super::*;
use crate::container::id::ContainerId;
use crate::container::mount::MountKind;
use crate::container::spec::{ContainerSpec, Network, PinnedImage};

/// A file in the format that NVIDIA's tool writes.
const GPU_SPEC: &str = r#"---
cdiVersion: 0.5.0
kind: vendor.com/gpu
containerEdits:
  env:
    - VENDOR_VISIBLE_DEVICES=void
  deviceNodes:
    - path: /dev/vendorctl
      hostPath: /dev/null
      fileMode: 0640
      permissions: rw
  hooks:
    - hookName: createContainer
      path: /usr/bin/vendor-hook
      args: [vendor-hook, update-ldcache, --folder, /usr/lib64]
      env:
  mounts:
    - hostPath: /etc/hostname
      containerPath: /usr/bin/vendor-smi
      options: [ro, nosuid, nodev, rbind, rprivate]
devices:
  - name: "0"
    containerEdits:
      deviceNodes:
        - {path: /dev/vendor0, type: c, major: 195, minor: 0}
  - name: all
    containerEdits:
      deviceNodes:
        - {path: /dev/vendor0, type: c, major: 195, minor: 0}
        - path: /dev/zero
"#;

fn spec(devices: &[&str]) -> ContainerSpec {
    let id: ContainerId = "ab".repeat(32).parse().unwrap();
    let image = PinnedImage {
        reference: String::new(),
        digest: String::new(),
    };
    let mut spec = ContainerSpec::new(id, image, Network::None);
    spec.cdi_devices = devices.iter().map(|name| (*name).to_owned()).collect();
    spec
}

fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        fs::write(directory.path().join(name), text).unwrap();
    }
    directory
}

fn apply_error(files: &[(&str, &str)], device: &str) -> String {
    let directory = directory(files);
    let applied = AppliedCdi::new(&spec(&[device]), &[directory.path().to_owned()]);
    applied.unwrap_err().to_string()
}

#[test]
fn applies_device_edits() {
    let directory = directory(&[("vendor.yaml", GPU_SPEC), ("notes.txt", "no: cdi")]);
    let directories = [directory.path().to_owned(), "/nonexistent".into()];
    let registry = CdiDevices::read(&directories);
    assert_eq!(registry.names(), ["vendor.com/gpu=0", "vendor.com/gpu=all"]);
    assert!(registry.problems().is_empty(), "{:?}", registry.problems());
    let container_spec = spec(&["vendor.com/gpu=0", "vendor.com/gpu=all"]);
    let applied = AppliedCdi::new(&container_spec, &directories).unwrap();
    let variable = ("VENDOR_VISIBLE_DEVICES".to_owned(), "void".to_owned());
    assert_eq!(applied.spec.env, [variable]);
    let devices: Vec<_> = applied
        .devices
        .iter()
        .map(|device| {
            (
                device.path.to_str().unwrap(),
                device.major,
                device.minor,
                device.access.as_str(),
            )
        })
        .collect();
    let expected = [
        ("/dev/vendorctl", 1, 3, "rw"),
        ("/dev/vendor0", 195, 0, "rwm"),
        ("/dev/zero", 1, 5, "rwm"),
    ];
    assert_eq!(devices, expected);
    assert_eq!(applied.devices[0].mode, 0o640);
    let [mount] = applied.spec.mounts.as_slice() else {
        panic!("{:?}", applied.spec.mounts);
    };
    assert_eq!((mount.kind, mount.read_only), (MountKind::Bind, true));
    assert_eq!(mount.target, Path::new("/usr/bin/vendor-smi"));
    assert_eq!(mount.options, ["ro", "nosuid", "nodev"]);
    let hooks = applied.hooks.unwrap();
    assert_eq!(hooks.create_container().as_ref().map(Vec::len), Some(1));
    let none = AppliedCdi::new(&spec(&[]), &directories).unwrap();
    assert!(none.devices.is_empty() && none.hooks.is_none());
}

#[test]
fn later_directories_win_and_duplicates_are_rejected() {
    let file = |kind: &str, variable: &str| {
        format!(
            r#"{{"cdiVersion": "1.0.0", "kind": "{kind}", "devices":
                [{{"name": "a", "containerEdits": {{"env": ["FROM={variable}"]}}}}]}}"#
        )
    };
    let etc = file("x.com/y", "etc");
    let run = file("x.com/y", "run");
    let one = file("x.com/twice", "1");
    let two = file("x.com/twice", "2");
    let first = directory(&[("a.json", &etc), ("b.json", &one), ("c.json", &two)]);
    let second = directory(&[("a.json", &run)]);
    let directories = [first.path().to_owned(), second.path().to_owned()];
    let applied = AppliedCdi::new(&spec(&["x.com/y=a"]), &directories).unwrap();
    assert_eq!(applied.spec.env, [("FROM".to_owned(), "run".to_owned())]);
    let registry = CdiDevices::read(&directories);
    assert_eq!(registry.names(), ["x.com/y=a"]);
    let problems = registry.problems();
    assert!(
        problems.len() == 1 && problems[0].description.contains("described twice"),
        "{problems:?}"
    );
    let error = AppliedCdi::new(&spec(&["x.com/twice=a"]), &directories).unwrap_err();
    assert!(error.message.contains("described twice"), "{error}");
}

#[test]
fn reports_unsupported_and_invalid_files() {
    let with = |edits: &str| {
        format!("{{cdiVersion: 0.6.0, kind: x.com/y, devices: [{{name: a, containerEdits: {{{edits}}}}}]}}")
    };
    for (edits, expect) in [
        (
            "intelRdt: {closID: x}",
            "containerEdits.intelRdt is not supported",
        ),
        (
            "deviceNodes: [{path: /dev/none-such}]",
            "/dev/none-such: No such file",
        ),
        (
            "deviceNodes: [{path: /etc/hostname}]",
            "/etc/hostname is not a device",
        ),
        (
            "hooks: [{hookName: poststop, path: /bin/true}]",
            "needs a hook \"poststop\"",
        ),
        (
            "hooks: [{hookName: createRuntime, path: true.sh}]",
            "absolute path of a hook",
        ),
        ("env: [NAME]", "expected a variable NAME=VALUE"),
    ] {
        let error = apply_error(&[("a.yaml", &with(edits))], "x.com/y=a");
        assert!(error.contains(expect), "{edits}: {error}");
    }
    let missing = apply_error(&[], "nvidia.com/gpu=0");
    assert!(missing.contains("nvidia-ctk cdi generate"), "{missing}");
    for (text, expect) in [
        ("a: *b", "line 1"),
        ("kind: x.com/y", "missing field `cdiVersion`"),
        ("{cdiVersion: 9.0.0, kind: x.com/y}", "found \"9.0.0\""),
        ("[[[[", "line"),
        ("", "empty"),
    ] {
        let directory = directory(&[("a.yaml", text)]);
        let problems = CdiDevices::read(&[directory.path().to_owned()]).problems();
        assert!(
            problems.len() == 1 && problems[0].description.contains(expect),
            "{text}: {problems:?}"
        );
    }
}
