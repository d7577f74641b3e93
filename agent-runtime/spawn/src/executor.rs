//! The executor that `libcontainer` calls in the container's init process instead of its own `execve`.
//!
//! `libcontainer` receives a spec for root with all capabilities and handles only namespaces, mounts and
//! `pivot_root`. All process settings are applied by `confine`, as for an exec.

use std::cell::RefCell;
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use libcontainer::oci_spec::runtime::Spec;
use libcontainer::workload::{Executor, ExecutorError, ExecutorSetEnvsError, ExecutorValidationError};
use shoal_run_dir::crash::ArmedCrashPoint;
use shoal_run_dir::process::FinalProcess;

use crate::binds::LateBind;
use crate::confine;
use crate::failure::{Context, Failure};
use crate::report::ReportPipe;
use crate::rootfs;
use crate::sys::{self, Program};

/// The executor of the container's init process, which runs in a clone of this process.
#[derive(Debug, Clone)]
pub(crate) struct InitExecutor {
    pub(crate) process: Rc<FinalProcess>,
    pub(crate) seccomp: Option<Rc<Vec<u8>>>,
    pub(crate) own_network: bool,
    pub(crate) cgroups: Option<Rc<OwnedFd>>,
    pub(crate) late_binds: Rc<Vec<LateBind>>,
    pub(crate) report: ReportPipe,
    pub(crate) armed: ArmedCrashPoint,
    pub(crate) program: Rc<RefCell<Option<Program>>>,
}

impl InitExecutor {
    fn prepare(&self) -> Result<Program, Failure> {
        if self.own_network {
            sys::bring_up_loopback().context("setting up the loopback device")?;
        }
        if let Some(tree) = &self.cgroups {
            rootfs::attach_cgroups(tree)?;
        }
        for bind in self.late_binds.iter() {
            bind.attach()?;
        }
        let program = confine::prepare(&self.process, true)?;
        self.armed.reached("spawn.create.5-init-prepared");
        Ok(program)
    }
}

impl Executor for InitExecutor {
    /// Runs during creation, so that an invalid command is reported as a creation error.
    fn validate(&self, _spec: &Spec) -> Result<(), ExecutorValidationError> {
        match self.prepare() {
            Ok(program) => {
                *self.program.borrow_mut() = Some(program);
                Ok(())
            }
            Err(failure) => {
                // The shim uses the first failure report, so send this one before `libcontainer` wraps it.
                self.report.send_failure(failure.clone());
                Err(ExecutorValidationError::ArgValidationError(failure.message))
            }
        }
    }

    /// Does nothing: the environment is passed to `execve`.
    fn setup_envs(&self, _environment: HashMap<String, String>) -> Result<(), ExecutorSetEnvsError> {
        Ok(())
    }

    /// Runs when the container is started.
    fn exec(&self, _spec: &Spec) -> Result<(), ExecutorError> {
        self.armed.reached("spawn.start.1-released");
        let failure = match &*self.program.borrow() {
            None => Failure::runtime("the program was not prepared"),
            Some(program) => {
                let seccomp = self.seccomp.as_ref().map(|filter| filter.as_slice());
                confine::exec_program(&self.process, program, seccomp, &self.report, &self.armed)
            }
        };
        self.report.send_failure(failure.clone());
        Err(ExecutorError::Other(failure.message))
    }
}
