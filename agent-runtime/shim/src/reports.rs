//! Non-blocking reader for the report pipe of one `shoal-spawn`.

use std::os::fd::OwnedFd;

use shoal_run_dir::report::{MAX_LINE, Report};

/// The read end of a report pipe.
#[derive(Debug)]
pub(crate) struct ReportReader {
    pub(crate) pipe: OwnedFd,
    partial: Vec<u8>,
    eof: bool,
}

impl ReportReader {
    /// Wraps a pipe, which must be non-blocking.
    pub(crate) fn new(pipe: OwnedFd) -> Self {
        Self {
            pipe,
            partial: Vec::new(),
            eof: false,
        }
    }

    /// Returns all complete reports that are available.
    pub(crate) fn read(&mut self) -> Vec<Report> {
        let mut buffer = [0; MAX_LINE];
        loop {
            match rustix::io::read(&self.pipe, &mut buffer) {
                Ok(0) => {
                    self.eof = true;
                    break;
                }
                Ok(count) => self.partial.extend_from_slice(&buffer[..count]),
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::AGAIN) => break,
                Err(_broken) => {
                    self.eof = true;
                    break;
                }
            }
        }
        let mut reports = Vec::new();
        while let Some(end) = self.partial.iter().position(|b| *b == b'\n') {
            let line: Vec<u8> = self.partial.drain(..=end).collect();
            reports.extend(Report::decode(String::from_utf8_lossy(&line[..end]).as_ref()));
        }
        reports
    }

    /// Returns whether all write ends have been closed.
    pub(crate) fn eof(&self) -> bool {
        self.eof
    }
}
