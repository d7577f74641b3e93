//! Sets up an exec's standard streams: a terminal opened inside the container, or `/dev/null` for an unused
//! stdin.
//!
//! Called after entering the namespaces. The init process gets its terminal from `libcontainer` instead.

use std::io::IoSlice;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{CWD, Mode, OFlags, fstatfs, openat};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use shoal_run_dir::request::ExecRequest;

use crate::failure::{Context, Failure};

/// `DEVPTS_SUPER_MAGIC` of `linux/magic.h`.
const DEVPTS: u64 = 0x1cd1;

/// Sets up the standard streams of the current process.
pub(crate) fn connect(request: &ExecRequest, console: Option<OwnedFd>) -> Result<(), Failure> {
    if let Some(console) = console {
        return open_terminal(request, &console);
    }
    if !request.stdin {
        let null = openat(CWD, "/dev/null", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
            .context("opening /dev/null")?;
        rustix::stdio::dup2_stdin(&null).context("setting standard input")?;
    }
    Ok(())
}

fn open_terminal(request: &ExecRequest, console: &OwnedFd) -> Result<(), Failure> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let master =
        openat(CWD, "/dev/pts/ptmx", flags, Mode::empty()).context("opening a terminal in the container")?;
    // The container may have mounted something else over `/dev/pts`.
    let file_system = fstatfs(&master).context("checking the terminal")?;
    if u64::try_from(file_system.f_type).ok() != Some(DEVPTS) {
        return Err(Failure::runtime(
            "/dev/pts/ptmx in the container is not on a devpts file system",
        ));
    }
    unlockpt(&master).context("unlocking the terminal")?;
    if let Some((columns, rows)) = request.terminal_size {
        let size = Winsize {
            ws_col: columns,
            ws_row: rows,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&master, size).context("setting the size of the terminal")?;
    }
    let peer = ioctl_tiocgptpeer(
        &master,
        OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC,
    )
    .context("opening the terminal")?;
    rustix::stdio::dup2_stdin(&peer).context("setting standard input")?;
    rustix::stdio::dup2_stdout(&peer).context("setting standard output")?;
    rustix::stdio::dup2_stderr(&peer).context("setting standard error")?;
    rustix::process::ioctl_tiocsctty(rustix::stdio::stdin()).context("setting the controlling terminal")?;
    send_master(&master, console)
}

fn send_master(master: &OwnedFd, console: &OwnedFd) -> Result<(), Failure> {
    let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let descriptors = [master.as_fd()];
    if !control.push(SendAncillaryMessage::ScmRights(&descriptors)) {
        return Err(Failure::runtime(
            "the control buffer is too small for a descriptor",
        ));
    }
    sendmsg(console, &[IoSlice::new(b"t")], &mut control, SendFlags::NOSIGNAL)
        .map(|_one_byte| ())
        .context("sending the terminal master")
}
