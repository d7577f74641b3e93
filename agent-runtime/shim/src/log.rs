//! Writes the container's log in whole records and rotates it by size.
//!
//! A full disk never blocks the container. Records that cannot be written are dropped and counted, and the
//! count is logged once writing succeeds again.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use shoal_run_dir::log::{self, RecordSuffix, Stream};
use shoal_run_dir::message::MAX_LOG_FILES;

/// The log of one container.
#[derive(Debug)]
pub(crate) struct Log {
    directory: PathBuf,
    id: String,
    max_size: u64,
    max_files: u32,
    file: Option<File>,
    size: u64,
    lost: u64,
}

impl Log {
    /// Creates a log. The file is opened on the first write.
    pub(crate) fn new(directory: PathBuf, id: String, max_size: u64, max_files: u32) -> Self {
        Self {
            directory,
            id,
            max_size,
            max_files: max_files.max(1),
            file: None,
            size: 0,
            lost: 0,
        }
    }

    /// Appends `count` complete records.
    pub(crate) fn append(&mut self, records: &[u8], count: u64, at_ns: u64) {
        if records.is_empty() {
            return;
        }
        if self.lost > 0 {
            let mut note = Vec::new();
            let text = format!("shoal: {} records of this log could not be written\n", self.lost);
            log::append_record(
                &mut note,
                text.as_bytes(),
                &RecordSuffix::new(Stream::Stderr, at_ns),
            );
            if self.write(&note).is_ok() {
                self.lost = 0;
            }
        }
        if self.write(records).is_err() {
            self.lost = self.lost.saturating_add(count);
        }
    }

    /// Opens the log files for a client. Returns them oldest first, with the size of the newest.
    pub(crate) fn files(&self) -> io::Result<(Vec<OwnedFd>, u64)> {
        let mut files = Vec::new();
        for generation in (0..self.max_files).take(MAX_LOG_FILES) {
            match File::open(log::file(&self.directory, &self.id, generation)) {
                Ok(file) => files.push(file),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let newest = files.first().map(File::metadata).transpose()?;
        let oldest_first = files.into_iter().rev().map(OwnedFd::from).collect();
        Ok((oldest_first, newest.map_or(0, |metadata| metadata.len())))
    }

    fn write(&mut self, records: &[u8]) -> io::Result<()> {
        let length = records.len() as u64;
        if self.size > 0 && self.size.saturating_add(length) > self.max_size {
            self.rotate();
        }
        let size = self.size;
        let file = self.open()?;
        match file.write_all(records) {
            Ok(()) => {
                self.size = size + length;
                Ok(())
            }
            Err(error) => {
                // Remove the partial record: readers would merge it with the next one.
                let _best_effort = file.set_len(size);
                Err(error)
            }
        }
    }

    fn open(&mut self) -> io::Result<&mut File> {
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let path = log::file(&self.directory, &self.id, 0);
                let file = File::options().create(true).append(true).open(path)?;
                self.size = file.metadata()?.len();
                file
            }
        };
        Ok(self.file.insert(file))
    }

    /// Rotates the files. If the current file cannot be renamed, writing continues in it.
    fn rotate(&mut self) {
        let name = |generation| log::file(&self.directory, &self.id, generation);
        let oldest = self.max_files - 1;
        let _may_not_exist = log::delete_oldest(&self.directory, &name(oldest));
        for generation in (0..oldest).rev() {
            let _may_not_exist = fs::rename(name(generation), name(generation + 1));
        }
        self.file = None;
        self.size = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::Log;

    #[test]
    fn rotates_by_size_and_keeps_max_files() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = Log::new(directory.path().to_owned(), "c".to_owned(), 10, 3);
        for text in ["11111\n", "22222\n", "33333\n", "44444\n"] {
            log.append(text.as_bytes(), 1, 0);
        }
        let read = |name: &str| std::fs::read_to_string(directory.path().join(name)).ok();
        assert_eq!(read("c-json.log").unwrap(), "44444\n");
        assert_eq!(read("c-json.log.1").unwrap(), "33333\n");
        assert_eq!(read("c-json.log.2").unwrap(), "22222\n");
        assert_eq!(read("c-json.log.3"), None);
    }

    #[test]
    fn single_file_restarts_on_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = Log::new(directory.path().to_owned(), "c".to_owned(), 10, 1);
        log.append(b"11111\n", 1, 0);
        log.append(b"22222\n", 1, 0);
        assert_eq!(
            std::fs::read_to_string(directory.path().join("c-json.log")).unwrap(),
            "22222\n"
        );
        assert!(!directory.path().join("c-json.log.1").exists());
        assert!(directory.path().join(shoal_run_dir::log::DELETED_MARKER).exists());
    }

    #[test]
    fn reports_number_of_dropped_records() {
        let directory = tempfile::tempdir().unwrap();
        let log_dir = directory.path().join("later");
        let mut log = Log::new(log_dir.clone(), "c".to_owned(), 1000, 1);
        log.append(b"lost\nlost\n", 2, 0);
        std::fs::create_dir(&log_dir).unwrap();
        log.append(b"kept\n", 1, 0);
        let text = std::fs::read_to_string(log_dir.join("c-json.log")).unwrap();
        assert!(text.contains("2 records") && text.ends_with("kept\n"), "{text}");
    }
}
