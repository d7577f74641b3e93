//! Tests of options that reduce confinement, and of what each one allows.

use std::fs;
use std::path::Path;

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount};
use shoal_agent_runtime::{ContainerSpec, Device, Mount, MountKind};

use crate::exec;
use crate::world::{DEADLINE, World};

fn device(host_path: &str, path: &str, permissions: &str) -> Device {
    Device {
        host_path: host_path.into(),
        path: path.into(),
        permissions: permissions.to_owned(),
    }
}

fn bind(source: &Path, target: &str, options: &[&str]) -> Mount {
    Mount {
        kind: MountKind::Bind,
        source: source.to_str().unwrap().to_owned(),
        target: target.into(),
        read_only: options.contains(&"ro"),
        options: options.iter().map(|word| (*word).to_owned()).collect(),
    }
}

/// Runs `script` as the main process and as an exec, and returns both outputs.
async fn run_main_and_exec(
    world: &World,
    change: impl FnOnce(&mut ContainerSpec),
    script: &str,
) -> [String; 2] {
    let script = format!("{{ {script}; }} 2>&1");
    let mut spec = world.spec(&["sh", "-c", &format!("{script}; echo done; sleep 1000")]);
    change(&mut spec);
    let id = spec.id.clone();
    world.runtime.create(spec).await.unwrap();
    world.runtime.start(&id).await.unwrap();
    let logged = async {
        while !world.log(&id).ends_with("done\n") {
            tokio::task::yield_now().await;
        }
    };
    let logged = tokio::time::timeout(DEADLINE, logged).await;
    assert!(logged.is_ok(), "{}", world.log(&id));
    let first = world.log(&id).replace("done\n", "");
    let session = world.runtime.exec(&id, exec::spec(&["sh", "-c", &script])).await;
    let (_, exec_output, _) = exec::finish(session.unwrap()).await;
    world.runtime.remove(&id).await.unwrap();
    [first, exec_output]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn privileged_container_has_host_privileges() {
    let world = World::new().await;
    let script = "grep -cE '^(Seccomp:.0|CapBnd:.0+)$' /proc/self/status; \
        busybox mknod /tmp/kmsg c 1 11; dd if=/tmp/kmsg of=/dev/null count=0 && echo opened; \
        mount -t tmpfs none /tmp && echo mounted; busybox umount /tmp; \
        grep -q ' /sys sysfs rw' /proc/mounts && echo sys; grep -q ' /sys/fs/cgroup.* rw' /proc/mounts && echo groups; \
        busybox test -c /dev/kmsg && echo devices; busybox rm /tmp/kmsg";
    let privileges = ["opened", "mounted", "sys", "groups", "devices"];
    for text in run_main_and_exec(&world, |spec| spec.privileged = true, script).await {
        for privilege in privileges {
            assert!(text.lines().any(|line| line == privilege), "{privilege}: {text}");
        }
        assert!(
            text.starts_with("1\n"),
            "expected no seccomp filter and a non-empty bounding set: {text}"
        );
    }
    for text in run_main_and_exec(&world, |_| (), script).await {
        for privilege in privileges {
            assert!(!text.lines().any(|line| line == privilege), "{privilege}: {text}");
        }
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_are_limited_to_their_permissions() {
    let world = World::new().await;
    // Opening these devices requires no capability.
    let fuse = "/dev/fuse";
    let loops = "c 10:237 r";
    let script = "ls /dev/mine /dev/all/null /srv/mine; true < /dev/mine && echo reads; \
        true > /dev/mine && echo writes; \
        busybox mknod /tmp/loops c 10 237; true < /tmp/loops && echo by rule; busybox rm /tmp/loops";
    let change = |spec: &mut ContainerSpec| {
        spec.devices = vec![
            device(fuse, "/dev/mine", "r"),
            device("/dev", "/dev/all", "m"),
            device(fuse, "/srv/mine", "r"),
        ];
        spec.device_rules = vec![loops.to_owned()];
    };
    for text in run_main_and_exec(&world, change, script).await {
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.contains("not permitted"))
            .collect();
        let present = ["/dev/all/null", "/dev/mine", "/srv/mine"];
        assert_eq!(lines, [&present[..], &["reads", "by rule"]].concat(), "{text}");
    }
    let mut spec = world.spec(&["true"]);
    spec.devices = vec![device("/dev/none-such", "/dev/x", "rwm")];
    let error = world.runtime.create(spec).await.unwrap_err().to_string();
    assert!(
        error.contains("/dev/none-such") && error.contains("load its driver"),
        "{error}"
    );
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_pid_and_ipc_are_shared() {
    let world = World::new().await;
    let file = Path::new("/dev/shm").join(format!("shoal-test-{}", world.config.tag));
    fs::write(&file, "").unwrap();
    let me = std::process::id();
    let script = format!(
        "ls -d /proc/{me} {}; busybox readlink /proc/self/ns/ipc",
        file.display()
    );
    let change = |spec: &mut ContainerSpec| {
        spec.host_pid = true;
        spec.host_ipc = true;
    };
    let texts = run_main_and_exec(&world, change, &script).await;
    fs::remove_file(&file).unwrap();
    let ipc = fs::read_link("/proc/self/ns/ipc").unwrap();
    for text in texts {
        let expect = format!("{}\n/proc/{me}\n{}\n", file.display(), ipc.display());
        assert_eq!(text, expect);
    }
    // In the host's PID namespace, the kernel does not kill the background `sleep` when the main process
    // exits, so the runtime must.
    for init in [false, true] {
        let mut spec = world.spec(&["sh", "-c", "sleep 1000 & echo begun; exit 4"]);
        spec.host_pid = true;
        spec.init = init;
        let (exit, log) = world.run(spec).await;
        assert_eq!((exit.code, log.as_str()), (4, "begun\n"));
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

/// A tmpfs with shared propagation, unmounted on drop.
struct SharedMount(std::path::PathBuf);

impl SharedMount {
    fn new(path: std::path::PathBuf) -> Self {
        fs::create_dir(&path).unwrap();
        mount("none", &path, "tmpfs", MountFlags::empty(), None).unwrap();
        mount_change(&path, MountPropagationFlags::SHARED).unwrap();
        fs::create_dir(path.join("later")).unwrap();
        Self(path)
    }
}

impl Drop for SharedMount {
    fn drop(&mut self) {
        let _not_mounted = unmount(self.0.join("later"), UnmountFlags::DETACH);
        let _not_mounted = unmount(&self.0, UnmountFlags::DETACH);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_mounts_follow_propagation() {
    let world = World::new().await;
    let shared = SharedMount::new(world.directory.path().join("shared"));
    let later = shared.0.join("later");
    // Each case also mounts the host's root read-only with `rslave`, as node-exporter does.
    for (options, inside_sees, outside_sees) in [
        (&["ro", "rslave"][..], true, false),
        (&["rprivate"], false, false),
        (&["rshared"], true, true),
    ] {
        let mut spec = world.spec(&["sleep", "1000"]);
        spec.privileged = true;
        spec.mounts = vec![
            bind(&shared.0, "/host", options),
            bind(Path::new("/"), "/all", &["ro", "rslave"]),
        ];
        let id = spec.id.clone();
        world.runtime.create(spec).await.unwrap();
        world.runtime.start(&id).await.unwrap();
        mount("none", &later, "tmpfs", MountFlags::empty(), None).unwrap();
        fs::write(later.join("file"), "").unwrap();
        let run = async |script: &str| {
            let session = world.runtime.exec(&id, exec::spec(&["sh", "-c", script])).await;
            exec::finish(session.unwrap()).await
        };
        let (code, _, stderr) = run("ls /host/later/file").await;
        assert_eq!(code == 0, inside_sees, "{options:?}: {stderr}");
        let (_, groups, _) = run("ls -d /all/sys/fs/cgroup/*; : > /all/tmp/x").await;
        assert!(!groups.is_empty(), "the host's control groups are hidden");
        unmount(&later, UnmountFlags::DETACH).unwrap();
        let (_, _, stderr) = run("mount -t tmpfs none /host/later && : > /host/later/inside").await;
        assert_eq!(
            later.join("inside").exists(),
            outside_sees,
            "{options:?}: {stderr}"
        );
        if outside_sees {
            unmount(&later, UnmountFlags::DETACH).unwrap();
        }
        world.runtime.remove(&id).await.unwrap();
        // Removing the container must not unmount the host's cgroups.
        assert!(Path::new("/sys/fs/cgroup").read_dir().unwrap().next().is_some());
    }
    mount_change(&shared.0, MountPropagationFlags::PRIVATE).unwrap();
    let mut spec = world.spec(&["true"]);
    spec.mounts = vec![bind(&shared.0, "/host", &["rshared"])];
    let error = world.runtime.create(spec).await.unwrap_err().to_string();
    assert!(error.contains("--make-rshared"), "{error}");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bind_recursive_controls_submounts() {
    let world = World::new().await;
    let shared = SharedMount::new(world.directory.path().join("shared"));
    let submount = shared.0.join("later");
    mount("none", &submount, "tmpfs", MountFlags::empty(), None).unwrap();
    fs::write(submount.join("file"), "").unwrap();
    let script = "[ -e /host/later/file ] && echo seen; \
        (: > /host/new) 2> /dev/null && echo top; (: > /host/later/new) 2> /dev/null && echo below";
    for (options, expect) in [
        (&[][..], "seen\ntop\nbelow\n"),
        (&["ro"], "seen\n"),
        (&["ro", "bind-recursive=writable"], "seen\nbelow\n"),
        (&["bind-recursive=disabled"], "top\nbelow\n"),
        (&["ro", "bind-recursive=disabled"], ""),
    ] {
        // Cover both code paths: `libcontainer` mounts a private bind, and `shoal-spawn` one with any other
        // propagation.
        for propagation in ["rprivate", "rslave"] {
            let options = [options, &[propagation]].concat();
            let mut spec = world.spec(&["sh", "-c", script]);
            spec.mounts = vec![bind(&shared.0, "/host", &options)];
            assert_eq!(world.run(spec).await.1, expect, "{options:?}");
        }
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_custom_seccomp_profile_filters_the_first_process_and_exec() {
    let world = World::new().await;
    let profile = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[
        {"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO","errnoRet":28}]}"#;
    for privileged in [false, true] {
        let change = |spec: &mut ContainerSpec| {
            spec.seccomp_profile = Some(profile.to_owned());
            spec.privileged = privileged;
        };
        for text in run_main_and_exec(&world, change, "busybox mkdir /tmp/new").await {
            assert!(text.contains("No space left"), "{privileged}: {text}");
        }
    }
    let mut spec = world.spec(&["true"]);
    spec.seccomp_profile = Some(r#"{"defaultAction":"SCMP_ACT_ALLOW","architectures":["z80"]}"#.to_owned());
    let error = world.runtime.create(spec).await.unwrap_err().to_string();
    assert!(error.contains("z80"), "{error}");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounting_host_dev_does_not_modify_it() {
    let world = World::new().await;
    let names = || {
        let all = fs::read_dir("/dev").unwrap().flatten();
        let mut all: Vec<_> = all
            .map(|entry| (entry.file_name(), entry.file_type().unwrap().is_symlink()))
            .collect();
        all.sort();
        all
    };
    let before = names();
    let change = |spec: &mut ContainerSpec| spec.mounts = vec![bind(Path::new("/dev"), "/dev", &[])];
    for text in run_main_and_exec(&world, change, "busybox test -c /dev/kmsg && echo there").await {
        assert_eq!(text, "there\n");
    }
    assert_eq!(names(), before, "the host's /dev was changed");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cpus_and_shares_are_set() {
    let world = World::new().await;
    let script = "grep Cpus_allowed_list /proc/self/status; \
        cat /sys/fs/cgroup/cpu/cpu.shares /sys/fs/cgroup/cpu.weight 2>/dev/null; true";
    let change = |spec: &mut ContainerSpec| {
        spec.limits.cpuset = Some("0".to_owned());
        spec.limits.cpu_shares = Some(512);
    };
    for text in run_main_and_exec(&world, change, script).await {
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "Cpus_allowed_list:\t0");
        assert!(["512", "20"].contains(&lines[1]), "{text}");
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cdi_devices_add_nodes_env_mounts_and_hooks() {
    let world = World::new().await;
    let files = &world.config.cdi_dirs[0];
    fs::create_dir(files).unwrap();
    let tool = files.join("tool");
    fs::write(&tool, "a tool\n").unwrap();
    // Like a real driver hook, find the container's root from the state on stdin.
    let hook = r#"bundle=$(sed 's/.*"bundle":"\([^"]*\)".*/\1/'); \
        root=$(sed 's/.*"path":"\([^"]*\/rootfs\)".*/\1/' "$bundle/config.json"); echo "$WORD" > "$root/hooked""#;
    let hook = serde_json::to_string(hook).unwrap();
    let yaml = format!(
        r#"cdiVersion: 0.6.0
kind: vendor.com/thing
containerEdits:
  env: [THING=all]
  mounts:
    - {{hostPath: {}, containerPath: /usr/tool, options: [ro, rbind, rprivate]}}
  hooks:
    - hookName: createContainer
      path: /bin/sh
      args: [sh, -c, {hook}]
      env: ["PATH=/usr/bin:/bin", WORD=hello]
devices:
  - name: a
    containerEdits:
      deviceNodes:
        - {{path: /dev/thing/a, hostPath: /dev/null, permissions: w}}
"#,
        tool.display()
    );
    fs::write(files.join("thing.yaml"), yaml).unwrap();
    assert_eq!(world.runtime.cdi_devices().await, ["vendor.com/thing=a"]);
    let change = |spec: &mut ContainerSpec| spec.cdi_devices = vec!["vendor.com/thing=a".to_owned()];
    let script = "cat /usr/tool /hooked; echo $THING; echo x > /dev/thing/a && echo writes; ls /dev/thing";
    for text in run_main_and_exec(&world, change, script).await {
        assert_eq!(text, "a tool\nhello\nall\nwrites\na\n");
    }
    let mut spec = world.spec(&["true"]);
    spec.cdi_devices = vec!["vendor.com/thing=b".to_owned()];
    let error = world.runtime.create(spec).await.unwrap_err().to_string();
    assert!(error.contains("describes vendor.com/thing=b"), "{error}");
    // A failing hook fails the creation.
    let failing = "{cdiVersion: 0.6.0, kind: vendor.com/bad, devices: [{name: a, containerEdits: {hooks: \
        [{hookName: createContainer, path: /bin/false}]}}]}";
    fs::write(files.join("bad.json"), failing).unwrap();
    let mut spec = world.spec(&["true"]);
    spec.cdi_devices = vec!["vendor.com/bad=a".to_owned()];
    let error = world.runtime.create(spec).await.unwrap_err().to_string();
    assert!(error.contains("hook"), "{error}");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}
