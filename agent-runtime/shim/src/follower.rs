//! Copies the container's output to the pipes of attached clients (followers).
//!
//! Driven by the shim's event loop and never blocks. A full pipe applies backpressure to its stream, so a
//! slow reader loses nothing. A follower whose reader has closed the pipe is removed.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::pipe::fcntl_setpipe_size;
use shoal_run_dir::log::Stream;

/// Maximum number of followers. Each client uses two, so this allows 32 clients.
const MAX_FOLLOWERS: usize = 64;

/// Maximum output buffered per follower after the container exits. 1 MiB is the largest size to which Linux
/// lets a pipe grow by default (`fs.pipe-max-size`).
pub(crate) const MAX_BACKLOG_AT_EXIT: usize = 1024 * 1024;

/// One client's copy of one stream.
#[derive(Debug)]
struct Follower {
    /// Unique for the lifetime of the shim.
    id: u64,
    stream: Stream,
    pipe: OwnedFd,
    /// Output not yet written to the pipe.
    pending: Vec<u8>,
    /// Whether the stream has ended.
    ended: bool,
}

/// All followers of the container's streams.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    all: Vec<Follower>,
    last_id: u64,
}

impl Followers {
    /// Adds a follower of `stream`. Its output starts with `partial_line`.
    pub(crate) fn add(&mut self, stream: Stream, pipe: OwnedFd, partial_line: &[u8]) -> io::Result<()> {
        if self.all.len() >= MAX_FOLLOWERS {
            return Err(io::Error::other(
                "too many clients are attached to this container",
            ));
        }
        rustix::io::ioctl_fionbio(&pipe, true)?;
        self.last_id += 1;
        let mut follower = Follower {
            id: self.last_id,
            stream,
            pipe,
            pending: partial_line.to_vec(),
            ended: false,
        };
        if follower.flush() {
            self.all.push(follower);
        }
        Ok(())
    }

    /// Copies new output to all followers of `stream`.
    pub(crate) fn copy(&mut self, stream: Stream, bytes: &[u8]) {
        self.all.retain_mut(|follower| {
            if follower.stream != stream {
                return true;
            }
            follower.pending.extend_from_slice(bytes);
            follower.flush()
        });
    }

    /// Returns whether a follower of `stream` has more than `max_pending` unwritten bytes, so that reading
    /// must pause.
    pub(crate) fn is_blocked(&self, stream: Stream, max_pending: usize) -> bool {
        let full = |follower: &Follower| follower.stream == stream && follower.pending.len() > max_pending;
        self.all.iter().any(full)
    }

    /// Marks `stream` as ended. Each follower is closed once its pending output has been written.
    pub(crate) fn end(&mut self, stream: Stream) {
        for follower in self.all.iter_mut().filter(|f| f.stream == stream) {
            follower.ended = true;
            if !follower.pending.is_empty() {
                // Grow the pipe to fit the pending output. If that fails, the shim waits for the reader for a
                // limited time.
                let _best_effort = fcntl_setpipe_size(&follower.pipe, MAX_BACKLOG_AT_EXIT);
            }
        }
        self.all.retain_mut(Follower::flush);
    }

    /// Handles a poll event: the pipe is writable, or its reader has `closed` it.
    pub(crate) fn ready(&mut self, id: u64, closed: bool) {
        self.all
            .retain_mut(|follower| follower.id != id || (!closed && follower.flush()));
    }

    /// Returns whether all output has been written.
    pub(crate) fn is_idle(&self) -> bool {
        self.all.iter().all(|follower| follower.pending.is_empty())
    }

    /// Returns each follower's id, pipe and events to poll for. Idle followers request no events; `poll` still
    /// reports an error when their reader closes the pipe.
    pub(crate) fn poll_fds(&self) -> impl Iterator<Item = (u64, BorrowedFd<'_>, PollFlags)> {
        self.all.iter().map(|follower| {
            let flags = if follower.pending.is_empty() {
                PollFlags::empty()
            } else {
                PollFlags::OUT
            };
            (follower.id, follower.pipe.as_fd(), flags)
        })
    }
}

impl Follower {
    /// Writes as much as the pipe accepts. Returns false if the follower should be removed.
    fn flush(&mut self) -> bool {
        while !self.pending.is_empty() {
            match rustix::io::write(&self.pipe, &self.pending) {
                Ok(count) => {
                    self.pending.drain(..count);
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return true,
                Err(_broken_pipe) => return false,
            }
        }
        // Free the buffer so that a quiet container uses no memory.
        self.pending = Vec::new();
        !self.ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::pipe::{PipeFlags, pipe_with};
    use std::io::Read as _;

    /// Default pipe capacity.
    const PIPE_CAPACITY: usize = 64 * 1024;

    fn follow(followers: &mut Followers, partial_line: &[u8]) -> std::fs::File {
        let (reading, pipe) = pipe_with(PipeFlags::CLOEXEC).unwrap();
        followers.add(Stream::Stdout, pipe, partial_line).unwrap();
        reading.into()
    }

    fn read(reader: &mut std::fs::File, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        reader.read_exact(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn full_pipe_applies_backpressure_without_loss() {
        let mut followers = Followers::default();
        let mut slow = follow(&mut followers, b"held");
        followers.copy(Stream::Stderr, b"of the other stream");
        followers.copy(Stream::Stdout, &[b'x'; PIPE_CAPACITY]);
        assert!(followers.is_blocked(Stream::Stdout, 0) && !followers.is_blocked(Stream::Stderr, 0));
        assert!(!followers.is_blocked(Stream::Stdout, PIPE_CAPACITY));
        let id = followers.poll_fds().next().unwrap().0;
        assert_eq!(followers.poll_fds().next().unwrap().2, PollFlags::OUT);
        assert_eq!(read(&mut slow, 4), b"held");
        assert_eq!(read(&mut slow, PIPE_CAPACITY / 2), vec![b'x'; PIPE_CAPACITY / 2]);
        followers.ready(id, false);
        assert!(!followers.is_blocked(Stream::Stdout, 0) && followers.is_idle());
        followers.copy(Stream::Stdout, &[b'y'; PIPE_CAPACITY]);
        followers.end(Stream::Stdout);
        assert!(followers.is_idle(), "the pipe should grow when the stream ends");
        let mut rest = Vec::new();
        slow.read_to_end(&mut rest).unwrap();
        assert_eq!(
            rest,
            [vec![b'x'; PIPE_CAPACITY / 2], vec![b'y'; PIPE_CAPACITY]].concat()
        );
    }

    #[test]
    fn removes_follower_with_closed_reader() {
        let mut followers = Followers::default();
        drop(follow(&mut followers, b""));
        let reader = follow(&mut followers, b"");
        let id = followers.poll_fds().next().unwrap().0;
        followers.ready(id, true);
        assert_eq!(followers.poll_fds().count(), 1);
        drop(reader);
        followers.copy(Stream::Stdout, b"x");
        assert_eq!(followers.poll_fds().count(), 0);
    }

    #[test]
    fn limits_number_of_followers() {
        let mut followers = Followers::default();
        let readers: Vec<_> = (0..MAX_FOLLOWERS).map(|_| follow(&mut followers, b"")).collect();
        let (_reading, pipe) = pipe_with(PipeFlags::CLOEXEC).unwrap();
        assert!(followers.add(Stream::Stdout, pipe, b"").is_err());
        drop(readers);
    }
}
