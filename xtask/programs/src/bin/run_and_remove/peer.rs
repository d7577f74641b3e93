//! Runs runc through the same steps as Shoal's runtime, as a container engine would.
//!
//! runc gets the same image layers, mounted as an overlay for each run, and the same confinement. Namespaces,
//! mounts, masked paths, limits and capabilities are copied from an equivalent Shoal container, and the
//! seccomp profile is converted to OCI format. The comparison favours runc: removing the upper directory is
//! not timed, and it has no shim and no log.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::{Pid, WaitOptions, set_child_subreaper, waitpid};
use serde_json::{Value, json};
use shoal_agent_runtime::caps::CapabilitySet;
use shoal_agent_runtime::seccomp::{Action, Arch, Compare, KernelVersion, Profile, Rule, docker_default};
use shoal_run_dir::layout;
use shoal_run_dir::process::FinalProcess;
use shoal_run_dir::request::CreateRequest;

/// How runc is invoked.
#[derive(Clone, Copy)]
pub(crate) enum RunMode {
    /// `create`, `start`, wait and `delete`, like an engine and like Shoal's runtime.
    Steps,
    /// `run`, which does everything in one foreground process.
    Once,
}

/// A runc bundle and the layers of its root file system.
pub(crate) struct Runc {
    bundle: PathBuf,
    state: PathBuf,
    lowers: Vec<PathBuf>,
}

/// Unmounts the root file system on drop, even if a step fails.
struct MountGuard<'a>(&'a Path);

impl Runc {
    /// Creates a bundle equivalent to the container in the given run directory.
    pub(crate) fn from_container(container: &Path, dir: &Path) -> Result<Self, Box<dyn Error>> {
        let bundle = dir.join("bundle");
        fs::create_dir_all(bundle.join("rootfs"))?;
        let create: CreateRequest = serde_json::from_slice(&fs::read(container.join(layout::CREATE))?)?;
        let process: FinalProcess = serde_json::from_slice(&fs::read(container.join(layout::PROCESS))?)?;
        let config = container.join(layout::BUNDLE).join(layout::CONFIG);
        let mut config: Value = serde_json::from_slice(&fs::read(config)?)?;
        config["root"]["path"] = json!("rootfs");
        config["process"] = oci_process(&process);
        config["linux"]["resources"] = serde_json::from_str(&create.resources)?;
        config["linux"]["cgroupsPath"] = json!(format!("/shoal-peer-{}", std::process::id()));
        config["linux"]["seccomp"] = seccomp(docker_default(), process.capabilities.bounding)?;
        let mounts = config["mounts"]
            .as_array_mut()
            .ok_or("a specification without mounts")?;
        for file in [layout::HOSTNAME, layout::HOSTS, layout::RESOLV_CONF] {
            let destination = json!(format!("/etc/{file}"));
            let mount = mounts
                .iter_mut()
                .find(|mount| mount["destination"] == destination)
                .ok_or("the container lacks a default /etc mount")?;
            let to = bundle.join(file);
            fs::copy(mount["source"].as_str().unwrap_or_default(), &to)?;
            mount["source"] = json!(to);
        }
        if create.mount_cgroups {
            mounts.push(json!({
                "destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup",
                "options": ["ro", "nosuid", "noexec", "nodev"],
            }));
        }
        fs::write(bundle.join("config.json"), serde_json::to_vec(&config)?)?;
        // Like an engine's shim, reap the process that `runc create` leaves behind.
        set_child_subreaper(Some(rustix::process::getpid()))?;
        Ok(Self {
            bundle,
            state: dir.join("runc"),
            lowers: create.lowers,
        })
    }

    /// Runs one container and returns the time from mounting its root file system to unmounting it.
    pub(crate) fn run(&self, mode: RunMode) -> Result<Duration, Box<dyn Error>> {
        let upper = self.bundle.join("upper");
        let work = self.bundle.join("work");
        let root = self.bundle.join("rootfs");
        let started = Instant::now();
        fs::create_dir(&upper)?;
        fs::create_dir(&work)?;
        let lowers: Vec<String> = self.lowers.iter().map(|l| l.display().to_string()).collect();
        let options = format!(
            "lowerdir={},upperdir={},workdir={},volatile",
            lowers.join(":"),
            upper.display(),
            work.display()
        );
        let options = std::ffi::CString::new(options)?;
        mount(
            "overlay",
            &root,
            "overlay",
            MountFlags::empty(),
            options.as_c_str(),
        )?;
        let mounted = MountGuard(&root);
        match mode {
            RunMode::Steps => self.run_steps()?,
            RunMode::Once => self.runc(&["run", "--bundle", &self.bundle.display().to_string(), "c"])?,
        }
        drop(mounted);
        let took = started.elapsed();
        fs::remove_dir_all(&upper)?;
        fs::remove_dir_all(&work)?;
        Ok(took)
    }

    fn run_steps(&self) -> Result<(), Box<dyn Error>> {
        let pid_file = self.bundle.join("pid");
        let bundle = self.bundle.display().to_string();
        let file = pid_file.display().to_string();
        self.runc(&["create", "--bundle", &bundle, "--pid-file", &file, "c"])?;
        self.runc(&["start", "c"])?;
        let pid = fs::read_to_string(&pid_file)?.trim().parse()?;
        let status = waitpid(Pid::from_raw(pid), WaitOptions::empty())?;
        let code = status.and_then(|(_, status)| status.exit_status());
        self.runc(&["delete", "c"])?;
        match code {
            Some(0) => Ok(()),
            other => Err(format!("runc's container exited with {other:?}").into()),
        }
    }

    fn runc(&self, args: &[&str]) -> Result<(), Box<dyn Error>> {
        let status = Command::new("runc")
            .arg("--root")
            .arg(&self.state)
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status()?;
        if status.success() {
            Ok(())
        } else {
            Err(format!("runc {}: {status}", args.join(" ")).into())
        }
    }
}

impl Drop for MountGuard<'_> {
    fn drop(&mut self) {
        // Fails only if it is already unmounted.
        let _gone = unmount(self.0, UnmountFlags::DETACH);
    }
}

/// Converts the final process to runc's `process` config.
fn oci_process(process: &FinalProcess) -> Value {
    let names = |bits: u64| -> Vec<&'static str> {
        CapabilitySet::from_bits(bits)
            .iter()
            .map(|capability| capability.name())
            .collect()
    };
    let capabilities = process.capabilities;
    json!({
        "terminal": false,
        "user": {
            "uid": process.uid, "gid": process.gid, "additionalGids": process.groups, "umask": process.umask,
        },
        "args": process.args,
        "env": process.env,
        "cwd": process.cwd,
        "capabilities": {
            "bounding": names(capabilities.bounding),
            "effective": names(capabilities.effective),
            "permitted": names(capabilities.permitted),
            "inheritable": names(capabilities.inheritable),
            "ambient": names(capabilities.ambient),
        },
        "noNewPrivileges": process.no_new_privileges,
        "oomScoreAdj": process.oom_score_adj,
    })
}

/// Resolves the profile for one container and converts it to OCI format.
fn seccomp(profile: &Profile, capabilities: u64) -> Result<Value, Box<dyn Error>> {
    let native = Arch::native().ok_or("no seccomp profile for this machine's architecture")?;
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let kernel = KernelVersion::parse(&release).ok_or("cannot parse the kernel release")?;
    let capabilities = CapabilitySet::from_bits(capabilities);
    let rules: Vec<Value> = profile
        .rules_for(capabilities, native, kernel)
        .map(rule)
        .collect();
    let (action, errno) = action(profile.default_action);
    Ok(json!({
        "defaultAction": action,
        "defaultErrnoRet": errno,
        "architectures": profile.architectures(native).into_iter().map(architecture).collect::<Vec<_>>(),
        "syscalls": rules,
    }))
}

fn rule(rule: &Rule) -> Value {
    let (action, errno) = action(rule.action);
    let tests = rule.args.iter().map(|test| {
        let (operator, value, second) = match test.compare {
            Compare::Ne => ("SCMP_CMP_NE", test.value, 0),
            Compare::Lt => ("SCMP_CMP_LT", test.value, 0),
            Compare::Le => ("SCMP_CMP_LE", test.value, 0),
            Compare::Eq => ("SCMP_CMP_EQ", test.value, 0),
            Compare::Ge => ("SCMP_CMP_GE", test.value, 0),
            Compare::Gt => ("SCMP_CMP_GT", test.value, 0),
            Compare::MaskedEq { mask } => ("SCMP_CMP_MASKED_EQ", mask, test.value),
        };
        json!({"index": test.index, "op": operator, "value": value, "valueTwo": second})
    });
    let mut value = json!({"names": rule.names, "action": action, "args": tests.collect::<Vec<_>>()});
    if let Some(errno) = errno {
        value["errnoRet"] = json!(errno);
    }
    value
}

fn action(action: Action) -> (&'static str, Option<u16>) {
    match action {
        Action::Allow => ("SCMP_ACT_ALLOW", None),
        Action::Errno(errno) => ("SCMP_ACT_ERRNO", Some(errno)),
        Action::KillThread => ("SCMP_ACT_KILL_THREAD", None),
        Action::KillProcess => ("SCMP_ACT_KILL_PROCESS", None),
        Action::Trap => ("SCMP_ACT_TRAP", None),
        Action::Trace(number) => ("SCMP_ACT_TRACE", Some(number)),
        Action::Log => ("SCMP_ACT_LOG", None),
    }
}

fn architecture(arch: Arch) -> &'static str {
    match arch {
        Arch::X86_64 => "SCMP_ARCH_X86_64",
        Arch::X86 => "SCMP_ARCH_X86",
        Arch::X32 => "SCMP_ARCH_X32",
        Arch::Aarch64 => "SCMP_ARCH_AARCH64",
        Arch::Arm => "SCMP_ARCH_ARM",
    }
}
