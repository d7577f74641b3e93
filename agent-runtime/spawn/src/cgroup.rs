//! Creates, limits and joins the container's cgroup before `libcontainer` runs.
//!
//! `libcontainer` would join through `cgroup.procs`, which waits for an RCU grace period (7–11 ms on an idle
//! host). Writing `0` to v1's `tasks`, or cloning into a v2 cgroup, does not. The cgroup is therefore set up
//! here, and the hierarchy is then hidden from `libcontainer` in our mount namespace.

mod block_io;
mod v1;

use std::fs;
use std::io::{self, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use libcgroups::common::{CgroupConfig, CgroupManager, ControllerOpt, create_cgroup_manager_with_root};
use oci_spec::runtime::LinuxResources;
use rustix::fs::{CWD, Mode, OFlags, openat};
use shoal_run_dir::request::{Cgroup, CreateRequest, Hierarchy};

use crate::devices;
use crate::failure::{Context, Failure};
use crate::sys;

/// Limits that would slow down or break container creation, and are applied after it.
#[derive(Debug)]
pub(crate) struct LateLimits {
    files: Vec<(OwnedFd, &'static str, String)>,
}

/// Maximum attempts to create a cgroup. When the daemon removes its last other container, it also removes the
/// parent cgroup, possibly between our `mkdir` of the parent and that of the child. Each further failure
/// requires another such removal.
const MAX_CREATE_ATTEMPTS: usize = 10;

/// Creates the container's directory in every hierarchy. Fails if one exists, since it may belong to another
/// container.
pub(crate) fn create(cgroup: &Cgroup) -> Result<(), Failure> {
    check_path(&cgroup.path)?;
    for hierarchy in &cgroup.hierarchies {
        let dir = directory(hierarchy, &cgroup.path);
        let parent = dir.parent().unwrap_or(&hierarchy.mount_point);
        let mut result = create_one(cgroup, hierarchy, parent, &dir);
        for _attempt in 1..MAX_CREATE_ATTEMPTS {
            if result.is_ok() || dir.exists() {
                break;
            }
            result = create_one(cgroup, hierarchy, parent, &dir);
        }
        result?;
    }
    Ok(())
}

fn create_one(cgroup: &Cgroup, hierarchy: &Hierarchy, parent: &Path, dir: &Path) -> Result<(), Failure> {
    fs::create_dir_all(parent).context(format_args!("making cgroup {}", parent.display()))?;
    if cgroup.v2 {
        enable_controllers(&hierarchy.mount_point, &hierarchy.mount_point);
        enable_controllers(&hierarchy.mount_point, parent);
    }
    inherit_cpuset(hierarchy, parent)?;
    fs::create_dir(dir).context(format_args!("making cgroup {}", dir.display()))?;
    inherit_cpuset(hierarchy, dir)
}

/// Applies the limits, except those that would hinder creation (PIDs, block I/O and CPU quota). Returns
/// those, to be applied once the container exists.
pub(crate) fn apply_limits(
    request: &CreateRequest,
    mut resources: LinuxResources,
) -> Result<LateLimits, Failure> {
    let cgroup = &request.cgroup;
    let late = late_limits(cgroup, &mut resources)?;
    let Some(hierarchy) = cgroup.hierarchies.first() else {
        return Ok(late);
    };
    if request.rootless {
        // Only root can attach a device filter. The container has no more access to devices than the daemon's user.
        resources.set_devices(None);
    } else if cgroup.v2 {
        let dir = cgroup.directories().next().unwrap_or_default();
        let rules = resources.devices().as_deref().unwrap_or_default();
        let program = devices::compile(&devices::with_defaults(rules))?;
        let directory = open_directory(&dir)?;
        sys::attach_device_program(directory.as_fd(), &program)
            .context("attaching the device filter (required to restrict device access)")?;
        resources.set_devices(None);
    } else if v1::supports(&resources) {
        v1::apply(cgroup, &resources)?;
        return Ok(late);
    }
    let config = CgroupConfig {
        cgroup_path: PathBuf::from(&cgroup.path),
        systemd_cgroup: false,
        container_name: String::new(),
    };
    let root = cgroup.v2.then_some(hierarchy.mount_point.as_path());
    let manager = create_cgroup_manager_with_root(root, config).context("opening the cgroup")?;
    let options = ControllerOpt {
        resources: &resources,
        disable_oom_killer: false,
        oom_score_adj: None,
        freezer_state: None,
    };
    manager
        .apply(&options)
        .context("applying the container's limits")?;
    Ok(late)
}

/// Joins every v1 hierarchy. For v2, see [`open_v2`].
pub(crate) fn join_v1(cgroup: &Cgroup) -> Result<(), Failure> {
    for dir in cgroup.directories() {
        write_file(&dir.join("tasks"), "0").context(format_args!("joining cgroup {}", dir.display()))?;
    }
    Ok(())
}

/// Opens the v2 cgroup directory to clone into. Returns `None` on v1.
pub(crate) fn open_v2(cgroup: &Cgroup) -> Result<Option<OwnedFd>, Failure> {
    match cgroup.directories().next() {
        Some(dir) if cgroup.v2 => open_directory(&dir).map(Some),
        _ => Ok(None),
    }
}

impl LateLimits {
    /// Applies the limits.
    pub(crate) fn apply(&self) -> Result<(), Failure> {
        for (file, name, value) in &self.files {
            let written = rustix::io::write(file, value.as_bytes());
            written.context(format_args!("setting {name} to {value}"))?;
        }
        Ok(())
    }
}

fn late_limits(cgroup: &Cgroup, resources: &mut LinuxResources) -> Result<LateLimits, Failure> {
    let mut files = Vec::new();
    let mut add = |controller: &str, name: &'static str, value: String| {
        let dir = cgroup
            .directory(controller)
            .ok_or_else(|| missing_controller(controller))?;
        // Open it now. Later the hierarchy is hidden, or this process is in a cgroup namespace that forbids the write.
        let file = openat(
            CWD,
            dir.join(name),
            OFlags::WRONLY | OFlags::CLOEXEC,
            Mode::empty(),
        );
        files.push((
            file.context(format_args!("setting {name} to {value}"))?,
            name,
            value,
        ));
        Ok::<(), Failure>(())
    };
    if let Some(pids) = resources.pids().as_ref().filter(|pids| pids.limit() > 0) {
        add("pids", "pids.max", pids.limit().to_string())?;
    }
    resources.set_pids(None);
    if let Some(io) = resources.block_io() {
        let controller = if cgroup.v2 { "io" } else { "blkio" };
        let dir = cgroup.directory(controller).unwrap_or_default();
        for (name, value) in block_io::files(io, cgroup.v2, |name| dir.join(name).exists()) {
            add(controller, name, value)?;
        }
    }
    resources.set_block_io(None);
    if let Some(cpu) = resources.cpu_mut() {
        let period = cpu.period().filter(|period| *period > 0);
        match (cpu.quota().filter(|quota| *quota > 0), period) {
            (quota, period) if cgroup.v2 && (quota.is_some() || period.is_some()) => {
                let quota = quota.map_or_else(|| "max".to_owned(), |quota| quota.to_string());
                add("cpu", "cpu.max", format!("{quota} {}", period.unwrap_or(100_000)))?;
            }
            (quota, period) if !cgroup.v2 => {
                if let Some(period) = period {
                    add("cpu", "cpu.cfs_period_us", period.to_string())?;
                }
                if let Some(quota) = quota {
                    add("cpu", "cpu.cfs_quota_us", quota.to_string())?;
                }
            }
            _ => {}
        }
        cpu.set_quota(None);
        cpu.set_period(None);
    }
    Ok(LateLimits { files })
}

fn missing_controller(controller: &str) -> Failure {
    Failure::runtime(format_args!(
        "a limit needs the {controller} cgroup controller, which this host does not have: enable it on \
         the kernel command line or remove the limit"
    ))
}

/// Checks that `path` has the form `/shoal-<tag>/<id>`. It must not name an unrelated cgroup, because
/// removing the container later kills every process in it.
fn check_path(path: &str) -> Result<(), Failure> {
    let mut parts = path.split('/');
    let plain = |part: &str| !part.is_empty() && part != "." && part != "..";
    let is_valid = parts.next() == Some("")
        && parts
            .next()
            .is_some_and(|part| part.starts_with("shoal-") && part.len() > "shoal-".len())
        && parts.next().is_some_and(plain)
        && parts.next().is_none();
    if is_valid {
        Ok(())
    } else {
        Err(Failure::runtime(format_args!(
            "invalid cgroup path {path:?}: expected /shoal-<tag>/<id>"
        )))
    }
}

fn directory(hierarchy: &Hierarchy, path: &str) -> PathBuf {
    hierarchy.mount_point.join(path.trim_start_matches('/'))
}

/// Writes a control file. `fs::write` would truncate it, which takes the write lock of the whole hierarchy.
fn write_file(path: &Path, value: &str) -> io::Result<()> {
    let mut file = fs::File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.write_all(value.as_bytes())
}

fn open_directory(path: &Path) -> Result<OwnedFd, Failure> {
    openat(
        CWD,
        path,
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
    .context(format_args!("opening cgroup {}", path.display()))
}

/// Enables all available controllers for the children of `directory`. Failures surface later, if a limit
/// needs the controller.
fn enable_controllers(root: &Path, directory: &Path) {
    let available = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
    for controller in available.split_ascii_whitespace() {
        let _best_effort = write_file(
            &directory.join("cgroup.subtree_control"),
            &format!("+{controller}"),
        );
    }
}

/// Copies the parent's CPUs and memory nodes. A new v1 cpuset is empty and cannot be joined without them.
fn inherit_cpuset(hierarchy: &Hierarchy, directory: &Path) -> Result<(), Failure> {
    if !hierarchy.controllers.iter().any(|c| c == "cpuset") || directory.join("cgroup.controllers").exists() {
        return Ok(());
    }
    let parent = directory.parent().unwrap_or(&hierarchy.mount_point);
    for name in ["cpuset.cpus", "cpuset.mems"] {
        let own = fs::read_to_string(directory.join(name)).unwrap_or_default();
        if own.trim().is_empty() {
            let inherited = fs::read_to_string(parent.join(name))
                .context(format_args!("reading {name} of the parent"))?;
            write_file(&directory.join(name), inherited.trim()).context(format_args!("setting {name}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::check_path;

    #[test]
    fn accepts_only_shoal_cgroup_paths() {
        assert!(check_path("/shoal-01234567/abc").is_ok());
        for bad in [
            "",
            "/",
            "/shoal-1",
            "/shoal-/x",
            "shoal-1/x",
            "/shoal-1/..",
            "/shoal-1/x/y",
            "/docker/x",
            "/shoal-1/",
        ] {
            assert!(check_path(bad).is_err(), "{bad}");
        }
    }
}
