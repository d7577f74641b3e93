//! The cluster's model types, one file per object. The folders group the files, and are not part of the public paths.
//!
//! Every object has an id, a `Meta`, a spec that only users write and a status that only the system writes.
//! These are plain values: validation is in `validate`, storage in `store`, and the protobuf forms in the
//! `api` crate.

mod membership;
mod networking;
mod runtime;
mod services;
mod stacks;
mod storage;
pub mod syntax;
mod values;

pub use membership::{alert, cluster, condition, node, rights, trust};
pub use networking::{certificate, network, underlay};
pub(crate) use runtime::container_fields;
pub use runtime::{container, container_id, containers, devices, sandbox, seccomp, standalone};
pub(crate) use services::templates;
pub use services::{automation, constraint, kept_files, reason_texts, task, task_labels, wait};
pub use stacks::{payload, project, stack};
pub use storage::{backup, data, volume};
pub use values::{bytes, calendar, id, key, meta, resources, time};

pub use alert::{AlertFormat, AlertReceiver, AlertSpec};
pub use automation::{
    Affinity, AutomationSpec, AutomationStatus, AutoscaleSpec, CronSchedule, JobRun, JobSchedule, JobStatus,
    Overlap, RebalanceStatus, ReplicaMove, RunState, ScaleStep, SkippedRun,
};
pub use backup::{
    Backup, BackupHooks, BackupPolicy, BackupStatus, BackupStore, CLUSTER_REPOSITORY, Chunking, Consistency,
    Incarnation, Lineage, Repository, RestorePoint, Retention, S3Bucket, SecretText, StackBackups,
    StoreLocation,
};
pub use bytes::Bytes;
pub use certificate::{AcmeAccount, AcmeOrder, HostCertificate, IssuedCertificate};
pub use cluster::{Cluster, ClusterSpec, ClusterStatus, DEFAULT_PIDS_LIMIT, ExternalCa, Hold, JoinTokens};
pub use condition::NodeCondition;
pub use container::{
    BindRecursive, BlockIo, ContainerSpec, Device, DeviceIo, DnsSpec, HealthCheck, HealthTest, Hook, IpcMode,
    Limits, LogSpec, Mount, MountSource, NetworkMode, Propagation, Ulimit, VolumeDriver,
};
pub use container_id::{
    ContainerIdFormat, container_id, service_of_container, short_container_id, task_container_id,
    task_of_container,
};
pub use data::{DataName, DataRecord, MAX_DATA_WRITERS, MAX_RELEASED_DATA};
pub use devices::{CdiDevices, GenericAmount, GenericResources, GpuChoice, GpuRequest};
pub use id::{
    ClusterId, DataId, IdGen, NetworkId, NodeId, OperationId, ParseIdError, PayloadId, RequestId, ServiceId,
    StackId, TaskId,
};
pub use key::{PublicKey, PublicKeyError};
pub use membership::quota::Quota;
pub use membership::user::{Credential, CredentialKind, User};
pub use meta::{Labels, Meta, Version};
pub use network::{
    AddressPools, Addresses, Attachment, DEFAULT_BRIDGE, ENABLE_ICC, ENCRYPTED, EndpointMode, INGRESS,
    MTU_OPTION, MacAddress, Network, NetworkDriver, NetworkSpec, NetworkStatus, NetworkUse, QuarantinedRange,
    ResolvedNetworkUse, ServiceEndpoint,
};
pub use networking::floating::{FloatingAddress, FloatingSpec};
pub use networking::port_source::{PortSource, parse_subnet};
pub use networking::route::{
    CANARY_SLOT_BASE, CanarySpec, CanaryStatus, HttpRoute, NetworkProbe, RouteProtocol, RouteTls,
    RoutingSettings, RoutingSpec,
};
pub use networking::route_options::{ANY_HOST, PathMatch, RouteOptions, RoutingOptions};
pub use node::{
    Availability, HostPath, MAX_HOST_PATH_BYTES, MAX_HOST_PATHS, MAX_NODE_VOLUMES, MAX_UNLISTED_VOLUMES,
    ManagerStatus, Node, NodeDescription, NodeEncryption, NodeProblem, NodeProblemKind, NodeSpec, NodeState,
    NodeStatus, PathFault, Platform, Role, host_of, split_version,
};
pub use payload::{
    KeptSecret, Payload, PayloadContent, PayloadKey, PayloadKind, PayloadSpec, PayloadUse, PayloadVersion,
};
pub use project::{
    PROJECT_CHOSEN_LABEL, PROJECT_CONTENT, PROJECT_FILES_LABEL, PROJECT_FOLDER_LABEL, PROJECT_REPOSITORY,
    PROJECT_SEED_LABEL, built_image, built_stack, file_identity, is_project_image, project_digest,
    project_stack,
};
pub use resources::{CpuNanos, Resources};
pub use rights::{PortGrant, SharedKind, SharedObject, UserRights, UserRole};
pub use sandbox::{CgroupSettings, ConsoleSize, Sandbox, UserNamespace, UserNamespaceSupport};
pub use services::lifecycle::{ContainerLifecycle, PendingAction, PendingChange, ServiceLifecycle};
pub use services::outcome::{Completion, Outcome, RollbackOrigin, UsedData};
pub use services::release::{PreviousRelease, ReleaseStatus};
pub use services::service::{
    Dependency, FailureAction, Mode, ModeKind, Placement, PortMode, Preference, PreviousSpec, Protocol,
    PublishedPort, Removal, RestartCondition, RestartPolicy, Revision, RevisionKey, Service, ServiceSpec,
    StartCondition, TaskSpec, UpdateConfig, UpdateOrder, UpdateState, UpdateStatus, VolumeNode,
};
pub use stack::{
    STACK_IMAGE_LABEL, STACK_LABEL, Stack, StackNetwork, StackPayload, StackRevision, StackSpec,
};
pub use stacks::maintenance::{MAX_PAGE_BYTES, Maintenance};
pub use stacks::memory::{MAX_ORIGIN_ITEMS, ProjectOrigin, StackMemory};
pub use standalone::{
    LiveLimits, StandaloneSpec, StopOptions, anonymous_volume, is_anonymous_volume_of, uses_volume,
};
pub use storage::deleted::DeletedVolume;
pub use storage::mirror::{CopyReport, CopyState, Generation, Handover, Mirror, MirrorCopy, MirrorPhase};
pub use storage::replica_volume::{VolumeOwner, VolumeSlot};
pub use task::{DesiredState, RestartHistory, Slot, Task, TaskReason, TaskState, TaskStatus};
pub use time::{Timestamp, WallTime};
pub use trust::{ApprovedImage, JoinTicket, RootRotation, RotationPhase, Trust};
pub use underlay::{
    IpvlanFlag, IpvlanMode, MacvlanMode, UNDERLAY_OPTIONS, UnderlayConfig, UnderlayError, UnderlayKind,
};
pub use volume::{
    ClusterVolume, OperationKind, OperationStep, OperationVolume, StaleCopy, StaleReason, VolumeOperation,
    VolumeReplica,
};
pub use wait::{Wait, WaitCause, WaitCode, WaitOwner};
