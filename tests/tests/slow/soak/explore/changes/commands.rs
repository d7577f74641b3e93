//! The operator's steps. `cargo xtask tidy` requires each writing RPC to be listed here or in `excluded`.
//!
//! `{project}` and `{folder}` stand for the current checkout, and `{n}` for the step's number. `{service}`, `{node}` and `{count}`
//! are random. `{backup}`, `{token}` and `{home}`, which is the node of the project's volume, are looked up.

pub(super) struct Step {
    /// The step's share of the random choices.
    pub(super) weight: usize,
    pub(super) lines: &'static [&'static str],
    /// The RPCs that the commands make.
    pub(super) calls: &'static [&'static str],
}

pub(super) const BACK_UP: &str = "volume backup --to far shop_tables";

const fn step(weight: usize, lines: &'static [&'static str], calls: &'static [&'static str]) -> Step {
    Step { weight, lines, calls }
}

/// The first step deploys. In this order, every step succeeds.
pub(super) const STEPS: &[Step] = &[
    step(
        14,
        &["up {project}"],
        &["Control/DeployStack", "Local/ImageBuild"],
    ),
    step(2, &["up {project} --plan"], &[]),
    step(2, &["up {project} --no-deps {service}"], &["Control/DeployStack"]),
    step(2, &["up {project} --remove-orphans"], &["Control/DeployStack"]),
    step(2, &["$MODE=shell up {project}"], &["Control/DeployStack"]),
    step(
        3,
        &["stack deploy -q -c {folder}/compose.yaml --env-file {folder}/.env.prod --prune shop"],
        &["Control/DeployStack"],
    ),
    step(
        1,
        &["stack deploy --plan -c {folder}/compose.yaml --env-file {folder}/.env.prod shop"],
        &[],
    ),
    step(1, &["stack rollback --plan shop"], &[]),
    step(3, &["stack rollback -q --prune shop"], &["Control/RollbackStack"]),
    step(
        5,
        &["compose {project} run --rm web cat /version /site/page /run/secrets/key"],
        &["Control/RunService", "Exec/Attach"],
    ),
    step(
        1,
        &["service run -T shop_{service} true"],
        &["Control/RunService"],
    ),
    step(1, &["compose {project} exec -T {service} true"], &["Exec/Run"]),
    step(1, &["compose {project} build"], &["Local/ImageBuild"]),
    step(
        2,
        &["compose {project} stop {service}"],
        &["Control/ChangeServices"],
    ),
    step(1, &["compose {project} stop"], &["Control/ChangeServices"]),
    step(4, &["compose {project} start"], &["Control/ChangeServices"]),
    step(
        1,
        &["compose {project} cp /srv/content {service}:/copied"],
        &["Local/ContainerPathWrite"],
    ),
    step(
        2,
        &["compose {project} restart {service}"],
        &["Control/ChangeServices"],
    ),
    step(1, &["compose {project} restart"], &["Control/ChangeServices"]),
    step(
        1,
        &[
            "compose {project} kill {service}",
            "compose {project} start {service}",
        ],
        &[],
    ),
    step(
        1,
        &[
            "compose {project} pause {service}",
            "compose {project} unpause {service}",
        ],
        &["Local/ContainerPause", "Local/ContainerUnpause"],
    ),
    step(1, &["compose {project} scale web={count}"], &[]),
    step(
        2,
        &["service scale shop_admin=0", "service scale shop_admin={count}"],
        &["Control/ScaleServices"],
    ),
    step(
        2,
        &[
            "service update -q --env-add MODE={n} shop_web",
            "service rollback -q shop_web",
        ],
        &["Control/UpdateService", "Control/RollbackService"],
    ),
    step(
        1,
        &["service update -q --publish-rm 80 --publish-add 5432:80 shop_db"],
        &["Control/UpdateService"],
    ),
    step(
        1,
        &["service update -q --force shop_{service}"],
        &["Control/UpdateService"],
    ),
    step(1, &["service rebalance -q shop_web"], &["Automation/Rebalance"]),
    step(
        2,
        &["secret update shop_key /srv/content"],
        &["Payloads/UpdatePayload"],
    ),
    step(
        2,
        &["config update shop_note /srv/content"],
        &["Payloads/UpdatePayload"],
    ),
    step(2, &["job run -q shop_purge"], &["Automation/ChangeJob"]),
    step(2, &["job suspend shop_purge"], &["Automation/ChangeJob"]),
    step(1, &["job resume shop_purge"], &["Automation/ChangeJob"]),
    step(
        2,
        &["stack maintenance on --allow 198.51.100.14/32 shop"],
        &["Routing/SetMaintenance"],
    ),
    step(2, &["stack maintenance off shop"], &["Routing/SetMaintenance"]),
    step(1, &["route retry"], &["Routing/RetryOrders"]),
    step(
        2,
        &[
            "node update --availability drain {node}",
            "node update --availability active {node}",
        ],
        &["Control/UpdateNode"],
    ),
    step(2, &[BACK_UP], &["Volumes/BackUpVolumes"]),
    step(
        1,
        &[
            "backup pin --backup {backup} shop_tables",
            "backup unpin --backup {backup} shop_tables",
            "backup check shop_tables",
        ],
        &["Backups/PinBackup", "Backups/UnpinBackup", "Backups/CheckBackups"],
    ),
    step(
        2,
        &["volume restore --backup {backup} shop_tables"],
        &["Volumes/RestoreVolumes"],
    ),
    step(
        1,
        &["volume restore --backup {backup} --path migrations shop_tables"],
        &["Volumes/RestoreVolumePath"],
    ),
    step(
        1,
        &["backup rm --backup {backup} shop_tables"],
        &["Backups/RemoveBackup"],
    ),
    step(1, &["volume move shop_tables"], &["Volumes/MoveVolumes"]),
    step(
        1,
        &["volume update --backup-to far --backup-keep last={count} shop_tables"],
        &["Volumes/SetVolumeSettings"],
    ),
    step(
        1,
        &[
            "volume create v{n}",
            "volume export --output /srv/v{n}.tar v{n}",
            "volume import v{n} /srv/v{n}.tar",
            "volume rm v{n}",
        ],
        &[
            "Local/VolumeCreate",
            "Local/VolumeExport",
            "Local/VolumeImport",
            "Local/VolumeRemove",
        ],
    ),
    step(
        1,
        &[
            "secret create s{n} /srv/content",
            "secret rm s{n}",
            "config create c{n} /srv/content",
            "config prune --force",
        ],
        &["Payloads/CreatePayload", "Payloads/RemovePayload"],
    ),
    step(
        1,
        &["network create --driver overlay n{n}", "network rm n{n}"],
        &["Control/CreateNetwork", "Control/RemoveNetwork"],
    ),
    step(
        1,
        &[
            "service create -q --name s{n} --stop-signal SIGKILL busybox:1 sleep 1000",
            "service rm s{n}",
        ],
        &["Control/CreateService", "Control/RemoveService"],
    ),
    step(
        1,
        &[
            "create --name b{n} --stop-signal SIGKILL busybox:1 sleep 1000",
            "start b{n}",
            "rename b{n} c{n}",
            "update --pids-limit 50 c{n}",
            "restart c{n}",
            "commit c{n} c{n}",
            "stop c{n}",
            "rm c{n}",
        ],
        &[
            "Containers/CreateContainer",
            "Containers/StartContainer",
            "Containers/RenameContainer",
            "Containers/UpdateContainer",
            "Containers/RestartContainer",
            "Containers/StopContainer",
            "Local/ContainerCommit",
            "Containers/RemoveContainer",
        ],
    ),
    step(
        1,
        &[
            "image tag busybox:1 i{n}",
            "image save --output /srv/i{n}.tar i{n}",
            "image rm i{n}",
            "image load --input /srv/i{n}.tar",
            "image import /srv/i{n}.tar j{n}",
        ],
        &[
            "Local/ImageTag",
            "Local/ImageSave",
            "Local/ImageRemove",
            "Local/ImageLoad",
            "Local/ImageImport",
        ],
    ),
    step(
        1,
        &["system prune --force"],
        &["Local/ImagePrune", "Local/ContainerPrune"],
    ),
    step(
        1,
        &["stack quota set --replicas {count} shop", "stack quota rm shop"],
        &["Control/SetQuota", "Control/RemoveQuota"],
    ),
    step(
        1,
        &[
            "user create u{n} --role viewer --stack shop",
            "token create --user u{n}",
            "token rm {token}",
            "user rm u{n}",
        ],
        &[
            "Users/SetUser",
            "Users/CreateToken",
            "Users/RevokeCertificate",
            "Users/RemoveUser",
        ],
    ),
    step(
        1,
        &["alert add a{n} --url-file /srv/webhook", "alert rm a{n}"],
        &["Alerts/AddAlert", "Alerts/RemoveAlert"],
    ),
    step(
        1,
        &["address create 198.51.100.60", "address rm 198.51.100.60"],
        &[
            "FloatingAddresses/CreateAddress",
            "FloatingAddresses/RemoveAddress",
        ],
    ),
    step(
        1,
        &[
            "backup store create --password-file /srv/content b{n} /srv/store{n}",
            "backup store update --url /srv/store{n}/ b{n}",
            "backup store rm b{n}",
        ],
        &[
            "Backups/CreateStore",
            "Backups/UpdateStore",
            "Backups/RemoveStore",
        ],
    ),
    step(
        1,
        &[
            "cluster update --task-history-limit {count}",
            "cluster join-token --rotate worker",
        ],
        &["Control/UpdateCluster", "Control/RotateJoinToken"],
    ),
    step(
        2,
        &["compose {project} down {service}", "up {project}"],
        &["Control/TakeDown", "Control/DeployStack"],
    ),
    step(1, &["service rm shop_{service}"], &["Control/RemoveService"]),
    step(1, &["compose {project} rm --force --stop {service}"], &[]),
    step(3, &["down {project}"], &["Control/TakeDown"]),
    step(
        1,
        &[
            "up {project}",
            "down {project} --volumes --force",
            "volume undelete shop_tables",
        ],
        &["Control/TakeDown", "Volumes/UndeleteVolumes"],
    ),
    step(
        1,
        &[
            "up {project}",
            "stack rm shop",
            "volume --node {home} prune --all --force",
        ],
        &["Control/RemoveStack", "Local/VolumePrune"],
    ),
];
