//! Finds the volumes that Docker's containers use, and copies each on its own machine.

use super::{
    Import,
    engine::{Container, Engine, keys, text},
};
use crate::{
    connect::Connection,
    output::note_line,
    response::{collect, rpc_error},
    units::human_size,
};
use anyhow::{Result, bail, ensure};
use serde_json::Value;
use shoal_api::v1;
use shoal_core::{
    model::{Mount, MountSource, ServiceSpec, VolumeSlot},
    store::format,
};
use std::{collections::BTreeSet, fmt};

const COPY: &str = r#"exec bash -o pipefail -c 'tar -C "$0" --format=posix --sparse --numeric-owner --xattrs --xattrs-include="*" -c . | shoal volume "${@:2}" import --replace "$1"' "$@""#;

pub(super) struct VolumeCopy<'a> {
    engine: &'a Engine,
    source: Value,
    name: String,
    bytes: u64,
}

impl fmt::Display for VolumeCopy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "copy volume {} on {} ({}) while the services are stopped",
            self.name,
            self.engine.node.name(),
            human_size(self.bytes)
        )
    }
}

pub(super) async fn plan<'a>(
    import: &mut Import<'a>,
    connection: &Connection,
    engines: &'a [Engine],
) -> Result<Vec<VolumeCopy<'a>>> {
    let mut copies = Vec::new();
    let version = connection.control().version(v1::VersionRequest::default()).await;
    let keeps_anonymous = version.map_err(rpc_error)?.get_ref().entry_format >= format::KEPT_DATA;
    let history =
        import.home.info["Swarm"]["Cluster"]["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"].as_i64();
    for (key, service) in &mut import.spec.services {
        let containers = import.containers.get(key).map_or(&[][..], Vec::as_slice);
        let mounts = containers
            .iter()
            .filter(|it| it.is_running())
            .flat_map(|it| it.mounts().iter().map(move |mount| (it, mount)));
        for (container, mount) in mounts.filter(|it| it.1["Type"] == "volume") {
            let source = container
                .engine
                .get(&format!("volumes/{}", text(&mount["Name"])))
                .await?;
            let target = text(&mount["Destination"]);
            let mut name = text(&source["Name"]).to_owned();
            if named_mount(service, target).is_none() {
                if container
                    .engine
                    .server
                    .run(
                        r#"find "$1" -mindepth 1 -print -quit"#,
                        &[text(&source["Mountpoint"])],
                    )
                    .await?
                    .is_empty()
                {
                    continue;
                }
                ensure!(
                    import.project.is_some() || !matches!(history, Some(0..3)),
                    "Swarm would delete the anonymous volume of service {key}: run `docker swarm update --task-history-limit 5`"
                );
                if containers.len() > 1 {
                    import.warnings.push(format!("a replica of service {key} leaves the files of its anonymous volume {target} in Docker"));
                    continue;
                }
                if keeps_anonymous && !service.mode.is_job() {
                    let number = u32::from(!service.mode.is_global());
                    name = VolumeSlot {
                        service: &service.name,
                        number,
                    }
                    .volume(target);
                } else {
                    name = name_anonymous(service, target);
                    import.warnings.push(format!("service {key} has files in an anonymous volume, which becomes {name}; mount it at {target} in the compose file, or the next deploy starts without them"));
                }
            }
            add(
                &mut copies,
                named_mount(service, target),
                VolumeCopy {
                    engine: container.engine,
                    source,
                    name,
                    bytes: 0,
                },
            )?;
        }
    }
    for service in import.spec.services.values_mut() {
        add_unmounted(&mut copies, service, engines).await?;
    }
    check(
        &mut copies,
        connection,
        &Vec::from_iter(import.containers.values().flatten()),
    )
    .await?;
    import.warnings.extend(left_behind(&copies, engines).await?);
    Ok(copies)
}

/// Describes the volumes that Swarm has abandoned by moving their tasks.
async fn left_behind(copies: &[VolumeCopy<'_>], engines: &[Engine]) -> Result<BTreeSet<String>> {
    let mut warnings = BTreeSet::new();
    for (name, engine) in copies
        .iter()
        .flat_map(|copy| engines.iter().map(|it| (&copy.name, it)))
    {
        if copies
            .iter()
            .all(|it| it.name != *name || it.engine.node.id != engine.node.id)
            && engine.find(&format!("volumes/{name}")).await?.is_some()
        {
            warnings.insert(format!("Docker has another volume {name} on {}, which no task uses and which is not copied; check whether it has data that you need", engine.node.name()));
        }
    }
    Ok(warnings)
}

fn named_mount<'a>(service: &'a mut ServiceSpec, target: &str) -> Option<&'a mut MountSource> {
    let mount = service
        .task
        .container
        .mounts
        .iter_mut()
        .find(|it| std::path::Path::new(&it.target) == std::path::Path::new(target))?;
    Some(&mut mount.source).filter(|it| matches!(it, MountSource::Volume { name: Some(_), .. }))
}

fn name_anonymous(service: &mut ServiceSpec, target: &str) -> String {
    let name = format!(
        "{}{}",
        service.name,
        target.replace(|it: char| !it.is_ascii_alphanumeric(), "-")
    );
    let mounts = &mut service.task.container.mounts;
    mounts.retain(|it| it.target.trim_end_matches('/') != target);
    mounts.push(Mount {
        source: MountSource::volume(Some(name.clone()), false),
        target: target.to_owned(),
        read_only: false,
    });
    name
}

/// A volume with a driver or options is not copied: Shoal mounts the same source.
fn add<'a>(
    copies: &mut Vec<VolumeCopy<'a>>,
    mount: Option<&mut MountSource>,
    copy: VolumeCopy<'a>,
) -> Result<()> {
    let plugin = text(&copy.source["Driver"]);
    let options = &copy.source["Options"];
    if let Some(MountSource::Volume { driver, .. }) = mount
        && (plugin != "local" || keys(options).next().is_some())
    {
        if plugin == "local" { "" } else { plugin }.clone_into(&mut driver.name);
        driver.options = serde_json::from_value::<Option<_>>(options.clone())?.unwrap_or_default();
    } else if !copies
        .iter()
        .any(|it| it.name == copy.name && it.engine.node.id == copy.engine.node.id)
    {
        copies.push(copy);
    }
    Ok(())
}

/// Adds the volumes of a service that does not run.
async fn add_unmounted<'a>(
    copies: &mut Vec<VolumeCopy<'a>>,
    service: &mut ServiceSpec,
    engines: &'a [Engine],
) -> Result<()> {
    for mount in &mut service.task.container.mounts {
        let MountSource::Volume { name: Some(name), .. } = mount.source.clone() else {
            continue;
        };
        // Of several copies, Shoal lets the user choose one before a task starts.
        if !name.contains("{{") && copies.iter().all(|it| it.name != name) {
            for engine in engines {
                if let Some(source) = engine.find(&format!("volumes/{name}")).await? {
                    add(
                        copies,
                        Some(&mut mount.source),
                        VolumeCopy {
                            engine,
                            source,
                            name: name.clone(),
                            bytes: 0,
                        },
                    )?;
                }
            }
        }
    }
    Ok(())
}

/// Measures the volumes, and checks that they fit and have no other users.
async fn check(copies: &mut [VolumeCopy<'_>], connection: &Connection, own: &[&Container<'_>]) -> Result<()> {
    for copy in copies.iter_mut() {
        copy.bytes = copy
            .engine
            .server
            .run(
                r#"du -sB1 "$1" 2>/dev/null | cut -f1"#,
                &[text(&copy.source["Mountpoint"])],
            )
            .await?
            .parse()?;
        copy.check_users(own).await?;
    }
    let listed = connection
        .volumes()
        .list_volumes(v1::ListVolumesRequest { sizes: false })
        .await
        .map_err(rpc_error)?;
    for old in collect(listed.into_inner(), |it| it.volumes).await? {
        let same = Vec::from_iter(copies.iter().filter(|it| it.name == old.name));
        if !same.is_empty()
            && (!old.users.is_empty() || same.iter().all(|it| it.engine.node.id.as_str() != old.node))
        {
            bail!(
                "Shoal has another volume {} on {}, which may have data that Docker's task lacks: export it before you remove it",
                old.name,
                old.hostname
            );
        }
    }
    for engine in copies.iter().map(|it| it.engine) {
        let bytes: u64 = copies
            .iter()
            .filter(|it| it.engine.node.id == engine.node.id)
            .map(|it| it.bytes)
            .sum();
        ensure!(
            !engine
                .server
                .fact("free")
                .parse()
                .is_ok_and(|free: u64| free < bytes >> 20),
            "{} has no room for a copy of its volumes: free {}",
            engine.node.name(),
            human_size(bytes)
        );
    }
    Ok(())
}

impl VolumeCopy<'_> {
    async fn check_users(&self, allowed: &[&Container<'_>]) -> Result<()> {
        for user in self
            .engine
            .list("containers/json", "volume", text(&self.source["Name"]))
            .await?
        {
            ensure!(
                allowed.iter().any(|it| user["Id"] == it.id()),
                "the container {} on {} also uses volume {}: stop it first",
                user["Names"][0],
                self.engine.node.name(),
                self.name
            );
        }
        Ok(())
    }
}

pub(super) async fn copy(copies: &[VolumeCopy<'_>]) -> Result<()> {
    for it in copies {
        note_line(&format!(
            "Copying volume {} on {}",
            it.name,
            it.engine.node.name()
        ));
        it.check_users(&[]).await?;
        let mut args = vec![text(&it.source["Mountpoint"]), &it.name];
        // A manager would choose another node that has this name. A worker sees only itself.
        args.extend(
            it.engine
                .node
                .manager
                .iter()
                .flat_map(|_| ["--node", it.engine.node.id.as_str()]),
        );
        it.engine.server.run(COPY, &args).await?;
    }
    Ok(())
}
