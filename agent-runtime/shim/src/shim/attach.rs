//! Attaches clients to the streams of the container's init process.
//!
//! Output is copied to pipes that the client supplies, and the client receives a descriptor for the input.
//! Neither depends on the connection staying open, and the container keeps running if the client dies.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use shoal_run_dir::log::Stream;
use shoal_run_dir::message::{Input, Reply};

use super::container::StartFailure;
use super::{Phase, Shim};

impl Shim {
    pub(super) fn attach(&mut self, id: u64, replay: bool, descriptors: Vec<OwnedFd>) {
        if !matches!(
            self.phase,
            Phase::Created | Phase::Starting | Phase::Running { .. }
        ) {
            self.reject(id, "the container is not running");
            return;
        }
        self.crash_point("shim.attach.1-asked");
        // Right after creation, the terminal master may not have been received yet. That takes two calls: the
        // first accepts the connection, and the second receives the master.
        self.receive_console();
        self.receive_console();
        match self.follow(replay, descriptors) {
            Ok((reply, fds)) => {
                if let Some(connection) = self.connections.iter().find(|c| c.id == id) {
                    connection.send_with(&reply, &fds);
                }
            }
            Err(error) => self.reply(id, &StartFailure::runtime(&format!("attaching: {error}")).reply()),
        }
    }

    fn follow(&mut self, replay: bool, descriptors: Vec<OwnedFd>) -> io::Result<(Reply, Vec<OwnedFd>)> {
        let pipes: [OwnedFd; 2] = descriptors
            .try_into()
            .map_err(|_other_count| io::Error::from(io::ErrorKind::InvalidInput))?;
        let (input, mut fds) = self.input()?;
        let mut log_size = 0;
        if replay {
            let files;
            (files, log_size) = self.log.files()?;
            fds.extend(files);
        }
        for (stream, pipe) in [Stream::Stdout, Stream::Stderr].into_iter().zip(pipes) {
            // If the stream has already ended, dropping the pipe gives the client EOF.
            if let Some(source) = self.sources.iter().find(|source| source.stream() == stream) {
                let partial_line = if replay { source.partial_line() } else { &[] };
                self.followers.add(stream, pipe, partial_line)?;
            }
        }
        Ok((Reply::Attached { input, log_size }, fds))
    }

    fn input(&self) -> io::Result<(Input, Vec<OwnedFd>)> {
        let terminal = self.sources.iter().find(|_| self.conf.terminal);
        Ok(match (terminal, &self.stdin) {
            (Some(master), _) => (
                Input::Terminal,
                vec![master.descriptor.as_fd().try_clone_to_owned()?],
            ),
            (None, Some(pipe)) => (Input::Pipe, vec![pipe.try_clone()?]),
            (None, None) => (Input::None, Vec::new()),
        })
    }

    pub(super) fn close_stdin(&mut self, id: u64) {
        self.stdin = None;
        self.reply(id, &Reply::Done);
    }
}
