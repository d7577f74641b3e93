//! Container Device Interface (CDI) support: spec files on the host describe what a container needs to use a
//! device.
//!
//! The files are read on demand, so a driver may write them at any time. As the specification requires, later
//! directories override earlier ones, and two files in one directory must not describe the same device.

mod apply;
mod file;
mod yaml;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::apparmor::HostProblem;
use crate::oci_spec::SpecError;

pub(crate) use apply::AppliedCdi;
use file::{CdiFile, ContainerEdits};

/// Maximum number of spec files per directory. Drivers write at most one per GPU.
const MAX_FILES: usize = 256;

/// Maximum size of a spec file. A large one (8 GPUs with 7 instances each) is about 100 KiB.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// The CDI devices of this host.
#[derive(Debug, Default)]
pub(crate) struct CdiDevices {
    /// Devices by fully qualified name. A device defined twice is an `Err` and cannot be used.
    devices: BTreeMap<String, Result<DeviceDefinition, String>>,
    problems: Vec<HostProblem>,
}

#[derive(Debug, Clone)]
struct DeviceDefinition {
    file: PathBuf,
    edits: ContainerEdits,
    /// File-level edits, which apply to every device in the file.
    common: ContainerEdits,
}

impl CdiDevices {
    /// Reads all spec files. An invalid file is skipped and recorded as a host problem.
    pub(crate) fn read(directories: &[PathBuf]) -> Self {
        let mut all = Self::default();
        for directory in directories {
            let mut devices = BTreeMap::new();
            for path in spec_files(directory) {
                match read_file(&path) {
                    Ok(file) => add_devices(&mut devices, &path, file),
                    Err(reason) => all.problems.push(HostProblem {
                        description: format!("ignoring CDI file {}: {reason}", path.display()),
                        remedy: "fix the file, or regenerate it with the device driver's tool".to_owned(),
                    }),
                }
            }
            all.devices.extend(devices);
        }
        all
    }

    /// Returns the sorted, fully qualified names of the usable devices.
    pub(crate) fn names(&self) -> Vec<String> {
        let usable = self.devices.iter().filter(|(_, device)| device.is_ok());
        usable.map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn problems(&self) -> Vec<HostProblem> {
        let duplicates = self.devices.values().filter_map(|device| device.as_ref().err());
        let duplicates = duplicates.map(|description| HostProblem {
            description: description.clone(),
            remedy: "remove one of the two files".to_owned(),
        });
        self.problems.iter().cloned().chain(duplicates).collect()
    }

    /// Returns the edits for the named devices, in order. File-level edits are included once per file.
    fn edits(&self, names: &[String]) -> Result<Vec<&ContainerEdits>, SpecError> {
        let mut edits = Vec::new();
        let mut files: Vec<&Path> = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let spec_error = |message| SpecError::new(format!("cdi_devices[{index}]"), message);
            let device = match self.devices.get(name) {
                Some(Ok(device)) => device,
                Some(Err(duplicate)) => return Err(spec_error(duplicate.clone())),
                None => {
                    return Err(spec_error(format!(
                        "no CDI file of this node describes {name}; generate one with the device \
                         driver's tool (for NVIDIA: nvidia-ctk cdi generate \
                         --output=/etc/cdi/nvidia.yaml)"
                    )));
                }
            };
            if !files.contains(&device.file.as_path()) {
                files.push(&device.file);
                edits.push(&device.common);
            }
            edits.push(&device.edits);
        }
        Ok(edits)
    }
}

/// Returns the JSON and YAML files in `directory`, sorted by name. A missing directory has none.
fn spec_files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let mut paths: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "json" || extension == "yaml")
        })
        .take(MAX_FILES)
        .collect();
    paths.sort();
    paths
}

fn read_file(path: &Path) -> Result<CdiFile, String> {
    let read = || -> io::Result<String> {
        let mut text = String::new();
        let limit = MAX_FILE_BYTES + 1;
        fs::File::open(path)?.take(limit).read_to_string(&mut text)?;
        Ok(text)
    };
    let text = read().map_err(|error| error.to_string())?;
    if u64::try_from(text.len()).unwrap_or(u64::MAX) > MAX_FILE_BYTES {
        return Err("file is larger than 4 MiB".to_owned());
    }
    CdiFile::parse(&text)
}

fn add_devices(devices: &mut BTreeMap<String, Result<DeviceDefinition, String>>, path: &Path, file: CdiFile) {
    for device in file.devices {
        let name = format!("{}={}", file.kind, device.name);
        let definition = match devices.get(&name) {
            None => Ok(DeviceDefinition {
                file: path.to_owned(),
                edits: device.container_edits,
                common: file.container_edits.clone(),
            }),
            Some(Ok(other)) => Err(format!(
                "the CDI device {name} is described twice, in {} and {}",
                other.file.display(),
                path.display()
            )),
            Some(Err(duplicate)) => Err(duplicate.clone()),
        };
        devices.insert(name, definition);
    }
}

#[cfg(test)]
mod tests;
