//! The `create` command: sets up the cgroup and root file system, runs `libcontainer`, and then applies the
//! deferred limits.

use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::rc::Rc;

use libcontainer::container::builder::ContainerBuilder;
use libcontainer::syscall::syscall::SyscallType;
use oci_spec::runtime::{LinuxResources, Spec};
use shoal_run_dir::crash::ArmedCrashPoint;
use shoal_run_dir::layout;
use shoal_run_dir::process::FinalProcess;
use shoal_run_dir::report::Report;
use shoal_run_dir::request::CreateRequest;

use crate::binds::{Binds, LateBind};
use crate::causes;
use crate::cgroup;
use crate::executor::InitExecutor;
use crate::failure::{Context, Failure};
use crate::mount_points;
use crate::report::ReportPipe;
use crate::rootfs;
use crate::sys;
use crate::user_namespace::{self, UserNamespace};

/// Maximum size of a seccomp program: 4096 instructions of 8 bytes.
pub(crate) const MAX_SECCOMP_SIZE: u64 = 4096 * 8;

/// Creates the container described by the run directory, which must be the working directory.
pub(crate) fn run(report: &ReportPipe, armed: &ArmedCrashPoint) -> Result<(), Failure> {
    report.tie_to_shim()?;
    let request: CreateRequest = read_json(layout::CREATE)?;
    let process: FinalProcess = read_json(layout::PROCESS)?;
    check_version(request.version)?;
    let seccomp = read_seccomp(&process)?;
    let resources: LinuxResources =
        serde_json::from_str(&request.resources).context("reading the container's limits")?;
    armed.reached("spawn.create.1-request-read");
    set_oom_score(&process)?;
    cgroup::create(&request.cgroup)?;
    let late_limits = cgroup::apply_limits(&request, resources)?;
    armed.reached("spawn.create.2-cgroup-made");
    if let Some(directory) = cgroup::open_v2(&request.cgroup)? {
        use std::os::fd::AsFd;
        let clone =
            sys::clone_process(sys::CLONE_PARENT, Some(directory.as_fd())).context("entering the cgroup")?;
        if clone.is_some() {
            // This is the parent. It exits, and the clone carries on inside the cgroup. The shim reaps both.
            return Ok(());
        }
        report.tie_to_shim()?;
    } else {
        cgroup::join_v1(&request.cgroup)?;
    }
    armed.reached("spawn.create.3-cgroup-joined");
    let path = Path::new(layout::BUNDLE).join(layout::CONFIG);
    let stored: Spec = read_json(&path)?;
    let mut config = stored.clone();
    let users = process
        .id_range
        .map(|range| UserNamespace::open(range, &mut config))
        .transpose()?;
    let late_binds = mount(&request, &process.cwd, &mut config, users.as_ref())?;
    let mut cgroups = rootfs::stage_cgroups(&request)?;
    if !request.mount_cgroups {
        cgroups = None;
    }
    if let Some(users) = &users {
        users.expose_mounts(&mut config)?;
        user_namespace::prepare_entry(&process)?;
        // Changing credentials has cleared the parent-death signal.
        report.tie_to_shim()?;
    }
    if config != stored {
        let text = serde_json::to_vec(&config).context("writing the container's configuration")?;
        fs::write(&path, text).context("writing the container's configuration")?;
    }
    armed.reached("spawn.create.4-rootfs-mounted");
    let init_executor = InitExecutor {
        process: Rc::new(process),
        seccomp: seccomp.map(Rc::new),
        own_network: request.own_network,
        cgroups: cgroups.map(Rc::new),
        late_binds: Rc::new(late_binds),
        report: report.clone(),
        armed: armed.clone(),
        program: Rc::new(RefCell::new(None)),
    };
    let pid = build(&request, init_executor)?;
    armed.reached("spawn.create.6-built");
    late_limits.apply()?;
    armed.reached("spawn.create.7-limited");
    report.send(&Report::Process { pid });
    Ok(())
}

/// Mounts the root file system and adapts the OCI configuration to its symlinks and to the staged mounts.
fn mount(
    request: &CreateRequest,
    cwd: &str,
    config: &mut Spec,
    users: Option<&UserNamespace>,
) -> Result<Vec<LateBind>, Failure> {
    let binds = Binds::open(&request.binds, config, users)?;
    let mut mount_all = || {
        rootfs::mount_root(request, cwd, users)?;
        binds.stage(config, request.rootless, users)?;
        mount_points::resolve_destinations(config)
    };
    match users {
        Some(users) => users.as_root(mount_all)?,
        None => mount_all()?,
    }
    Ok(binds.into_late_binds(config))
}

fn build(request: &CreateRequest, init_executor: InitExecutor) -> Result<u32, Failure> {
    let causes = causes::collect();
    let run_dir = std::env::current_dir().context("reading the run directory")?;
    let console = request.terminal.then(|| run_dir.join(layout::CONSOLE));
    let container = ContainerBuilder::new(layout::STATE_ID.to_owned(), SyscallType::default())
        .with_root_path(run_dir.join(layout::STATE))
        .and_then(|builder| {
            builder
                .with_executor(init_executor)
                .with_console_socket(console)
                .as_init(run_dir.join(layout::BUNDLE))
                .with_systemd(false)
                .with_detach(true)
                .as_sibling(true)
                .build()
        });
    let with_cause = |error: &dyn std::fmt::Display| {
        let cause = causes.as_ref().and_then(causes::Causes::first);
        Failure::runtime(format_args!(
            "{error}{}",
            cause.map(|c| format!(": {c}")).unwrap_or_default()
        ))
    };
    let container = container.map_err(|error| with_cause(&error))?;
    let pid = container.pid().and_then(|pid| u32::try_from(pid.as_raw()).ok());
    pid.ok_or_else(|| with_cause(&"libcontainer made a container without a process"))
}

pub(crate) fn read_seccomp(process: &FinalProcess) -> Result<Option<Vec<u8>>, Failure> {
    if !process.seccomp {
        return Ok(None);
    }
    let size = fs::metadata(layout::SECCOMP)
        .context("reading the seccomp filter")?
        .len();
    if size == 0 || size > MAX_SECCOMP_SIZE {
        return Err(Failure::runtime(format_args!(
            "the seccomp filter has {size} bytes: expected 8 to {MAX_SECCOMP_SIZE}"
        )));
    }
    fs::read(layout::SECCOMP)
        .map(Some)
        .context("reading the seccomp filter")
}

/// Sets `oom_score_adj`, which child processes inherit. Without `CAP_SYS_RESOURCE` it can only be raised.
pub(crate) fn set_oom_score(process: &FinalProcess) -> Result<(), Failure> {
    let value = process.oom_score_adj.to_string();
    match fs::write("/proc/self/oom_score_adj", &value) {
        // The default is no request, so the higher score of a rootless daemon's session will do.
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied && process.oom_score_adj == 0 => {
            Ok(())
        }
        result => result.context(format_args!("setting oom_score_adj to {value}")),
    }
}

pub(crate) fn check_version(version: u32) -> Result<(), Failure> {
    if version == shoal_run_dir::VERSION {
        return Ok(());
    }
    Err(Failure::runtime(format_args!(
        "the request has version {version}, this shoal-spawn supports {}: daemon and shoal-spawn must \
         be installed together",
        shoal_run_dir::VERSION
    )))
}

fn read_json<T: serde::de::DeserializeOwned>(path: impl AsRef<Path>) -> Result<T, Failure> {
    let path = path.as_ref();
    let action = format!("reading {}", path.display());
    let bytes = fs::read(path).context(&action)?;
    serde_json::from_slice(&bytes).context(&action)
}
