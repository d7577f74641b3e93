//! Request bodies for the cluster, nodes, services, secrets and configs.

use super::{
    Schema::{self, List, Struct, Words},
    TEXT_LIST, TEXT_MAP,
    engine::{DRIVER, HEALTHCHECK, MOUNTS, ULIMITS},
};

pub const SWARM_INIT: Schema = Struct(
    "AdvertiseAddr AutoLockManagers Availability DataPathAddr DataPathPort DefaultAddrPool ForceNewCluster \
     ListenAddr SubnetSize",
    &[("Spec", &SWARM)],
);

pub const SWARM_JOIN: Schema = Struct(
    "AdvertiseAddr Availability DataPathAddr JoinToken ListenAddr RemoteAddrs",
    &[],
);

pub const SWARM_UNLOCK: Schema = Struct("UnlockKey", &[]);

pub const SWARM: Schema = Struct(
    "Name",
    &[
        ("CAConfig", &CA_CONFIG),
        ("Dispatcher", &Struct("HeartbeatPeriod", &[])),
        ("EncryptionConfig", &Struct("AutoLockManagers", &[])),
        ("Labels", &TEXT_MAP),
        ("Orchestration", &Struct("TaskHistoryRetentionLimit", &[])),
        ("Raft", &RAFT),
        ("TaskDefaults", &Struct("", &[("LogDriver", &DRIVER)])),
    ],
);

pub const NODE: Schema = Struct("Availability Name Role", &[("Labels", &TEXT_MAP)]);

pub const SECRET: Schema = Struct(
    "Data Name",
    &[
        ("Driver", &DRIVER),
        ("Labels", &TEXT_MAP),
        ("Templating", &DRIVER),
    ],
);

pub const CONFIG: Schema = Struct("Data Name", &[("Labels", &TEXT_MAP), ("Templating", &DRIVER)]);

pub const SERVICE: Schema = Struct(
    "Name",
    &[
        ("EndpointSpec", &Struct("Mode", &[("Ports", &PORTS)])),
        ("Labels", &TEXT_MAP),
        ("Mode", &MODE),
        ("Networks", &NETWORKS),
        ("RollbackConfig", &UPDATE_CONFIG),
        ("TaskTemplate", &TASK),
        ("UpdateConfig", &UPDATE_CONFIG),
    ],
);

const CA_CONFIG: Schema = Struct(
    "ForceRotate NodeCertExpiry SigningCACert SigningCAKey",
    &[("ExternalCAs", &List(&Struct("CACert Options Protocol URL", &[])))],
);

const RAFT: Schema = Struct(
    "ElectionTick HeartbeatTick KeepOldSnapshots LogEntriesForSlowFollowers SnapshotInterval",
    &[],
);

const MODE: Schema = Struct(
    "",
    &[
        ("Global", &Struct("", &[])),
        ("GlobalJob", &Struct("", &[])),
        ("Replicated", &Struct("Replicas", &[])),
        ("ReplicatedJob", &Struct("MaxConcurrent TotalCompletions", &[])),
    ],
);

const PORTS: Schema = List(&Struct("Name Protocol PublishMode PublishedPort TargetPort", &[]));
const NETWORKS: Schema = List(&Struct("Aliases Target", &[("DriverOpts", &TEXT_MAP)]));
const UPDATE_CONFIG: Schema = Struct(
    "Delay FailureAction MaxFailureRatio Monitor Order Parallelism",
    &[],
);

const TASK: Schema = Struct(
    "ForceUpdate NetworkAttachmentSpec PluginSpec Runtime",
    &[
        ("ContainerSpec", &CONTAINER),
        ("LogDriver", &DRIVER),
        ("Networks", &NETWORKS),
        ("Placement", &PLACEMENT),
        ("Resources", &RESOURCES),
        (
            "RestartPolicy",
            &Struct("Condition Delay MaxAttempts Window", &[]),
        ),
    ],
);

const PLACEMENT: Schema = Struct(
    "Constraints MaxReplicas",
    &[
        ("Platforms", &List(&Struct("Architecture OS", &[]))),
        (
            "Preferences",
            &List(&Struct("", &[("Spread", &Struct("SpreadDescriptor", &[]))])),
        ),
    ],
);

const RESOURCES: Schema = Struct(
    "MemorySwappiness SwapBytes",
    &[
        ("Limits", &Struct("MemoryBytes NanoCPUs Pids", &[])),
        (
            "Reservations",
            &Struct(
                "MemoryBytes NanoCPUs",
                &[("GenericResources", &GENERIC_RESOURCES)],
            ),
        ),
    ],
);

const GENERIC_RESOURCES: Schema = List(&Struct(
    "",
    &[
        ("DiscreteResourceSpec", &Struct("Kind Value", &[])),
        ("NamedResourceSpec", &Struct("Kind Value", &[])),
    ],
));

const CONTAINER: Schema = Struct(
    "CapabilityAdd CapabilityDrop Dir Groups Hostname Hosts Image Init Isolation OomScoreAdj OpenStdin ReadOnly \
     StopGracePeriod StopSignal TTY User",
    &[
        ("Args", &Words),
        ("Command", &Words),
        (
            "Configs",
            &List(&Struct("ConfigID ConfigName Runtime", &[("File", &FILE)])),
        ),
        ("DNSConfig", &Struct("Nameservers Options Search", &[])),
        ("Env", &TEXT_LIST),
        ("Healthcheck", &HEALTHCHECK),
        ("Labels", &TEXT_MAP),
        ("Mounts", &MOUNTS),
        ("Privileges", &PRIVILEGES),
        (
            "Secrets",
            &List(&Struct("SecretID SecretName", &[("File", &FILE)])),
        ),
        ("Sysctls", &TEXT_MAP),
        ("Ulimits", &ULIMITS),
    ],
);

const FILE: Schema = Struct("GID Mode Name UID", &[]);

const PRIVILEGES: Schema = Struct(
    "NoNewPrivileges",
    &[
        ("AppArmor", &Struct("Mode", &[])),
        ("CredentialSpec", &Struct("Config File Registry", &[])),
        ("SELinuxContext", &Struct("Disable Level Role Type User", &[])),
        ("Seccomp", &Struct("Mode Profile", &[])),
    ],
);
