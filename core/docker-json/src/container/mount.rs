//! One entry of `Mounts`, in a container spec or a `HostConfig`.

use super::image;
use crate::{
    Dialect, Fields, ReadError,
    value::{non_default, omit_empty},
};
use serde_json::{Value, json};
use shoal_core::model::{BindRecursive, Bytes, Mount, MountSource, Propagation, VolumeDriver};

pub fn write(mount: &Mount, dialect: Dialect) -> Value {
    let mut object = match &mount.source {
        MountSource::Bind {
            path,
            create,
            propagation,
            recursive,
        } => json!({"Type": "bind", "Source": path, "BindOptions": {
            "CreateMountpoint": create,
            "Propagation": non_default(*propagation).map(Propagation::name),
            "NonRecursive": *recursive == BindRecursive::Disabled,
            "ReadOnlyNonRecursive": *recursive == BindRecursive::Writable,
            "ReadOnlyForceRecursive": *recursive == BindRecursive::Readonly,
        }}),
        MountSource::Volume {
            name,
            no_copy,
            subpath,
            driver,
            labels,
        } => json!({"Type": "volume", "Source": name, "VolumeOptions": {
            "NoCopy": no_copy,
            "Subpath": subpath,
            "DriverConfig": {"Name": driver.name, "Options": driver.options},
            "Labels": labels,
        }}),
        MountSource::Tmpfs { size, mode } => {
            json!({"Type": "tmpfs", "TmpfsOptions": {"SizeBytes": size.map(|size| size.0), "Mode": mode}})
        }
        MountSource::Image {
            image,
            digest,
            subpath,
        } => json!({
            "Type": "image",
            "Source": image::write(image, digest.as_deref(), dialect),
            "ImageOptions": {"Subpath": subpath},
        }),
    };
    object["Target"] = json!(mount.target);
    object["ReadOnly"] = json!(mount.read_only);
    omit_empty(object)
}

pub fn read(mut fields: Fields) -> Result<Mount, ReadError> {
    let kind: String = fields.take("Type")?;
    let source: String = fields.take("Source")?;
    fields.expect("Consistency", &["default", "consistent", "cached", "delegated"])?;
    let mount = Mount {
        source: match kind.as_str() {
            "bind" => read_bind(source, fields.object("BindOptions")?)?,
            "" | "volume" => read_volume(source, fields.object("VolumeOptions")?)?,
            "tmpfs" => read_tmpfs(fields.object("TmpfsOptions")?)?,
            "image" => read_image(source, fields.object("ImageOptions")?)?,
            other => return Err(fields.unsupported("Type", other)),
        },
        target: fields.take("Target")?,
        read_only: fields.take("ReadOnly")?,
    };
    fields.finish()?;
    Ok(mount)
}

fn read_bind(path: String, mut options: Fields) -> Result<MountSource, ReadError> {
    let source = MountSource::Bind {
        path,
        create: options.take("CreateMountpoint")?,
        propagation: options
            .take_enum("Propagation", &Propagation::NAMES)?
            .unwrap_or_default(),
        recursive: take_recursive(&mut options)?,
    };
    options.finish()?;
    Ok(source)
}

fn take_recursive(options: &mut Fields) -> Result<BindRecursive, ReadError> {
    let disabled: bool = options.take("NonRecursive")?;
    let writable: bool = options.take("ReadOnlyNonRecursive")?;
    let readonly: bool = options.take("ReadOnlyForceRecursive")?;
    match (disabled, writable, readonly) {
        (_, true, true) => Err(options.invalid(
            "ReadOnlyForceRecursive",
            "expected this or ReadOnlyNonRecursive, found both",
        )),
        (true, _, _) => Ok(BindRecursive::Disabled),
        (false, true, false) => Ok(BindRecursive::Writable),
        (false, false, true) => Ok(BindRecursive::Readonly),
        (false, false, false) => Ok(BindRecursive::Enabled),
    }
}

fn read_volume(name: String, mut options: Fields) -> Result<MountSource, ReadError> {
    let mut driver = options.object("DriverConfig")?;
    let source = MountSource::Volume {
        name: non_default(name),
        no_copy: options.take("NoCopy")?,
        subpath: options.take_non_zero("Subpath")?,
        driver: VolumeDriver {
            name: driver.take("Name")?,
            options: driver.take("Options")?,
        },
        labels: options.take("Labels")?,
    };
    driver.finish()?;
    options.finish()?;
    Ok(source)
}

fn read_tmpfs(mut options: Fields) -> Result<MountSource, ReadError> {
    let source = MountSource::Tmpfs {
        size: options.take_non_zero("SizeBytes")?.map(Bytes),
        mode: options.take_non_zero("Mode")?,
    };
    options.finish()?;
    Ok(source)
}

fn read_image(pinned: String, mut options: Fields) -> Result<MountSource, ReadError> {
    let (image, digest) = image::read(pinned);
    let subpath = options.take_non_zero("Subpath")?;
    options.finish()?;
    Ok(MountSource::Image {
        image,
        digest,
        subpath,
    })
}
