//! The report pipe to the shim. It is close-on-exec, so EOF signals that the program is running.
//!
//! All errors go here, never to the standard streams.

use std::cell::RefCell;
use std::fs::File;
use std::io::Write;
use std::rc::Rc;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Signal;
use shoal_run_dir::report::Report;

use crate::failure::{Context, Failure};
use crate::sys;

/// The report pipe. Clones share it, including across `clone(2)`.
#[derive(Debug, Clone)]
pub(crate) struct ReportPipe(Rc<RefCell<File>>);

impl ReportPipe {
    /// Takes the descriptor inherited from the shim.
    pub(crate) fn inherited() -> Self {
        Self(Rc::new(RefCell::new(File::from(sys::inherited(sys::REPORT_FD)))))
    }

    /// Sets the parent-death signal so that this process dies with the shim. Fails if the shim has already
    /// died, which would leave the container orphaned.
    pub(crate) fn tie_to_shim(&self) -> Result<(), Failure> {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
            .context("setting the parent-death signal")?;
        let pipe = self.0.borrow();
        let mut polled = [PollFd::new(&*pipe, PollFlags::empty())];
        poll(&mut polled, Some(&Timespec::default())).context("checking that the shim is alive")?;
        if polled[0].revents().contains(PollFlags::ERR) {
            return Err(Failure::runtime("the shim is gone"));
        }
        Ok(())
    }

    /// Sends one report. Errors are ignored: if the shim has died, the parent-death signal kills this
    /// process.
    pub(crate) fn send(&self, report: &Report) {
        let _best_effort = self.0.borrow_mut().write_all(report.encode().as_bytes());
    }

    /// Reports a failure. The shim uses only the first one.
    pub(crate) fn send_failure(&self, failure: Failure) {
        self.send(&Report::Failed {
            kind: failure.kind,
            code: failure.code,
            message: failure.message,
        });
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::sync::Mutex;

    /// Held by tests that spawn processes, and by tests whose pipes those processes would keep open.
    pub(crate) static SPAWN_LOCK: Mutex<()> = Mutex::new(());

    #[test]
    fn detects_dead_shim() {
        let _guard = SPAWN_LOCK.lock();
        let (shim, ours) = rustix::pipe::pipe().unwrap();
        let report = ReportPipe(Rc::new(RefCell::new(File::from(ours))));
        report.tie_to_shim().unwrap();
        drop(shim);
        let failure = report.tie_to_shim().unwrap_err();
        assert_eq!(failure.message, "the shim is gone");
        // Clear the signal so that the test survives its parent thread.
        rustix::process::set_parent_process_death_signal(None).unwrap();
    }
}
