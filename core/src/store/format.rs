//! Entry formats: what each one added, and the two checks that keep an entry within the cluster's format.
//!
//! A manager that supports only an older format drops the fields that it does not know, and then diverges. A request
//! whose spec needs a newer format is therefore rejected ([`required`]), and a field that the system maintains is left
//! out ([`reduce`]). Every transaction and every plan passes these checks.

pub mod older_clients;
mod specs;
mod statuses;

pub(crate) use specs::check;
pub use specs::{required, service_format};
pub use statuses::reduce;

/// The format in which an upgraded cluster stays until it is finalised: that of the last release. See `upgrade`.
pub const PREVIOUS_RELEASE: u32 = 18;

/// A request's outcome is stored with its time.
pub(crate) const TIMED_REQUESTS: u32 = 3;
/// Services have a rollback target.
pub(crate) const PREVIOUS_REVISION: u32 = 4;
/// Nodes report their volumes, and services record where theirs are.
pub(crate) const VOLUME_NODES: u32 = 5;
/// A stack's services are removed in the order of their dependencies.
pub(crate) const ORDERED_REMOVAL: u32 = 5;
/// Encrypted networks and the nodes' keys. Under an older leader their traffic would be plaintext.
pub(crate) const ENCRYPTED_NETWORKS: u32 = 9;
/// Nodes report their next key and faulty paths.
pub(crate) const NEXT_KEYS: u32 = 10;
pub(crate) const STACK_HISTORY: u32 = 10;
/// Nodes report their `model_version`.
pub(crate) const MODEL_VERSION: u32 = 11;
/// Nodes report bind sources, and stacks ship project files.
pub const HOST_PATHS: u32 = 12;
/// A stack's history marks the deploys that failed.
pub(crate) const FAILED_REVISIONS: u32 = 12;
pub(crate) const RANDOM_CONTAINER_IDS: u32 = 12;
/// `StandaloneSpec::node_scoped`. An older leader would give such a container's node the cluster's images and registry
/// logins.
pub(crate) const NODE_SCOPE: u32 = 13;
/// Networks of one node, and the other network settings of the Docker API.
pub(crate) const NODE_NETWORKS: u32 = 13;
/// `docker_spec`, `previous_spec` and the console size.
pub(crate) const DOCKER_SPECS: u32 = 13;
/// Backups, volume operations and volume drivers.
pub(crate) const BACKUPS: u32 = 14;
/// Routes, certificates and canaries.
pub const ROUTES: u32 = 15;
/// Schedules, autoscaling and rebalancing.
pub(crate) const AUTOMATION: u32 = 16;
/// Roles, tokens and the owners of volumes.
pub(crate) const ROLES: u32 = 17;
/// Data identities, backup histories, pins and excludes.
pub const DATA_IDENTITIES: u32 = 18;
/// Ports that are published on `0.0.0.0` or `::` alone. An older node would take that for an address of its own.
pub(crate) const SINGLE_FAMILY_PORTS: u32 = 18;
/// Floating addresses, hooks, and the options of routes.
pub const SITES: u32 = 18;
pub const MIRRORS: u32 = 18;
/// Rotations of the root CA, limited join tokens and approved images.
pub const TRUST: u32 = 18;

/// Node conditions and alerts.
pub(crate) const HEALTH: u32 = 18;

/// The outcomes of revisions, the revisions that a stack's deploy has created, and who began a rollback.
pub const OUTCOMES: u32 = 19;
/// The reasons of task statuses, waits and node problems. `model::reason_texts` finds them in an older format.
pub(crate) const TYPED_REASONS: u32 = 19;
/// Services that a user has stopped, and the tasks that a stop or a start has dismissed.
pub(crate) const STOPPED_SERVICES: u32 = 19;
/// Secrets and configs in environment variables.
pub(crate) const PAYLOAD_VARIABLES: u32 = 19;
/// Maintenance, error pages, alerts for Discord and Teams, kills for memory, and the service that fills a disk.
pub(crate) const ON_CALL: u32 = 19;
/// User namespaces, the default limit on processes, and quotas.
pub const ISOLATION: u32 = 19;
