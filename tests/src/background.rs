//! Runs a server for the length of a test.

use crate::Netns;
use anyhow::Result;
use std::process::{Child, Command, Stdio};

/// A process that is killed at the end of the test.
#[derive(Debug)]
pub struct Background(pub Child);

impl Background {
    pub fn start(net: &Netns, command: &mut Command) -> Result<Self> {
        Ok(Self(net.inside(|| {
            command.stdin(Stdio::null()).stderr(Stdio::null()).spawn()
        })??))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}
