//! The state machine's configuration, limits and timeouts.
//!
//! The I/O layer or the simulator creates the configuration. It never changes while the state machine runs.

use super::bugs::BugSelection;
use shoal_core::model::IdGen;
use std::time::Duration;

/// The interval at which the I/O layer calls `step(Input::Tick)`.
pub const TICK: Duration = Duration::from_millis(50);

/// Election timeouts are drawn from 500 to 1000 ms: much longer than a synced write plus a round trip, but
/// short enough to replace a lost leader within a second.
pub(crate) const ELECTION_TICKS: usize = 10;
pub(crate) const MAX_ELECTION_TICKS: usize = 20;

/// Raft's timeouts are multiplied by the seconds of the cluster's heartbeat period, up to this factor. An election then
/// still ends within the ten seconds for which a forwarded request waits.
pub(crate) const MAX_SLOWDOWN: u32 = 5;

/// 100 ms, so that five heartbeats fit in the shortest election timeout.
pub(crate) const HEARTBEAT_TICKS: usize = 2;

/// A member's host is probed after this long without contact, which leaves 300 ms of the shortest election timeout.
pub(crate) const PROBE_AFTER: Duration = Duration::from_millis(200);

/// Raft waits this long for a silent member whose host is up. With the election, it is within `READ_TIMEOUT`.
pub(crate) const MAX_SILENCE: Duration = Duration::from_secs(4);

/// A follower answers heartbeats during a disk write for this long (5 s), so that slow disks do not depose the
/// leader. It then falls silent, which stops the leader from filling its memory with entries.
pub(crate) const MAX_WRITE_TICKS: usize = 100;

/// A peer counts as responsive if a message from it arrived within this time. Equals the shortest election
/// timeout.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum size of a Raft append message, so that catching up a follower never delays a heartbeat.
pub(crate) const MAX_APPEND_BYTES: u64 = 1 << 20;

/// Maximum number of in-flight append messages per follower.
pub(crate) const MAX_APPENDS_IN_FLIGHT: usize = 64;

/// Maximum number of entries proposed but not yet applied. Enough to keep the disk busy during a sync.
pub(crate) const MAX_ENTRIES_IN_FLIGHT: usize = 256;

/// Maximum total size of the entries proposed but not yet applied. Fits a few of the largest user
/// transactions.
pub(crate) const MAX_BYTES_IN_FLIGHT: usize = 16 << 20;

/// Maximum number of queued user requests. Further requests are rejected as busy.
pub(crate) const MAX_REQUESTS_QUEUED: usize = 1024;

/// Maximum number of request ids retained for deduplication, about 100 MB. Ids are kept for ten minutes, so
/// this allows roughly 800 requests per second. Further requests are rejected as busy.
pub(crate) const MAX_REQUEST_IDS: usize = 500_000;

/// Maximum encoded size of a user transaction. A larger one would noticeably delay the leader's other work.
pub const MAX_USER_ENTRY_BYTES: usize = 4 << 20;

/// Maximum encoded size of an entry created by the planner. A larger plan is split into several entries.
pub const MAX_SYSTEM_ENTRY_BYTES: usize = 512 << 10;

/// Maximum number of changes in a user transaction.
pub const MAX_USER_CHANGES: usize = 10_000;

/// Work budget of one planner run (a turn). A turn takes a few milliseconds, so ticks and Raft messages are
/// handled in time.
const TURN_STEPS: usize = 1_000;

/// Maximum time for which leftover planner work is postponed in favor of other inputs. This guarantees
/// progress on a leader that is never idle.
pub(crate) const MAX_BACKLOG_PAUSE: Duration = Duration::from_millis(20);

/// Leftover planner work pauses while this much is proposed but not applied: about two turns. It bounds the work
/// that a user's write waits for on the followers.
pub(crate) const MAX_BACKLOG_BYTES_IN_FLIGHT: usize = 128 << 10;

/// Maximum number of planner runs (turns) per call of `step`. A turn can build on the previous one (create a
/// task, then schedule it), and all of them share one disk sync.
pub(crate) const TURNS_PER_STEP: usize = 8;

/// A gap of this length between steps means that the process was not running and could not receive
/// heartbeats. It is twenty ticks, well below the three missed heartbeats that mark a node as down.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// How long a stopping leader waits for another member to take over.
pub(crate) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// A disk write that takes this long counts as hanging. A write normally takes milliseconds.
pub const SLOW_WRITE_THRESHOLD: Duration = Duration::from_secs(1);

/// A leader hands over if its write is still pending this long after a follower has written the whole log. Managers
/// that share a slow disk finish their writes at about the same time, and gain nothing from a handover.
pub(crate) const MAX_WRITE_LAG: Duration = Duration::from_millis(1500);

/// A leader is starved if at least `MIN_DELAYS` delays of its own, each of `MIN_DELAY` or more, add up to `STARVATION` within
/// the window. A shorter delay can be the work of one step.
pub(crate) const MIN_DELAY: Duration = Duration::from_millis(300);
pub(crate) const MIN_DELAYS: usize = 4;
pub(crate) const STARVATION: Duration = Duration::from_secs(6);
pub(crate) const STARVATION_WINDOW: Duration = Duration::from_secs(20);

/// The time for which the runtime has not run when it is reported as lagging.
pub const LAG_THRESHOLD: Duration = Duration::from_millis(750);

/// After handing leadership to a member because of a disk problem, do not choose that member again for this
/// long. If it hands leadership back, its disk is no better.
pub(crate) const HANDBACK_BACKOFF: Duration = Duration::from_secs(60);

/// Delay before retrying a handover to a member that did not take over. It leaves time to try the others.
pub(crate) const HANDOVER_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a read waits for a leader: two elections, with a failed vote between them.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A read index response takes one or two round trips. After this time it is considered lost.
pub(crate) const READ_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of reads waiting for a read index. One request serves all of them.
pub(crate) const MAX_READS_WAITING: usize = 10_000;

/// The number of entries between snapshots in a new cluster. `MachineConfig::snapshot_pause` is tuned for
/// this value.
pub(crate) const DEFAULT_SNAPSHOT_INTERVAL: u32 = 10_000;

/// Maximum number of entries that compaction keeps although a snapshot covers them, so that a slightly
/// lagging follower needs no snapshot. Their size is also limited, to half the log size that triggers a
/// snapshot.
pub(crate) const MAX_RETAINED_ENTRIES: u64 = 1_000;

/// Maximum size of additional entries retained for followers that are receiving a snapshot. It covers minutes
/// of writes at full load. A follower that needs more gets another snapshot.
pub(crate) const MAX_CATCH_UP_BYTES: usize = 64 << 20;

/// No entries are retained for a follower that has been silent this long, since it may never return.
pub(crate) const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The in-memory log may grow to this multiple of `snapshot_every_bytes` before a snapshot is forced,
/// regardless of state size and write rate.
pub(crate) const MAX_LOG_GROWTH_FACTOR: usize = 8;

/// Number of recent state hashes that a member keeps for comparison with the leader's.
pub(crate) const MAX_DIGESTS: usize = 16;

/// The configuration of a state machine.
#[derive(Debug)]
pub struct MachineConfig {
    /// This member's Raft id. Never 0 and never reused.
    pub raft_id: u64,
    /// Seed for the election timeouts. The same seed yields the same timeouts.
    pub seed: u64,
    /// Generates the ids of objects that this member creates as leader. Each member's generator has a
    /// different seed.
    pub ids: IdGen,
    /// Number of entries that triggers a snapshot. If `None`, the cluster's `snapshot_interval` applies.
    pub snapshot_every_entries: Option<u64>,
    /// Log size that triggers a snapshot while the state is small. The log is held in memory even when the
    /// cluster is idle.
    pub snapshot_every_bytes: usize,
    /// Minimum time between snapshots under load, since one costs as much as many writes. In the meantime the
    /// log may grow to `MAX_LOG_GROWTH_FACTOR` times `snapshot_every_bytes`.
    pub snapshot_pause: Duration,
    /// Number of entries between comparisons of the members' state hashes.
    pub digest_every: u64,
    /// Work budget of one planner run (a turn).
    pub turn_steps: usize,
    /// The newest entry format that this member writes. The simulator lowers it to play an older release.
    pub newest_format: u32,
    /// The logger for the Raft library.
    pub logger: slog::Logger,
    pub bugs: BugSelection,
}

impl MachineConfig {
    pub fn new(raft_id: u64, seed: u64, ids: IdGen) -> Self {
        Self {
            raft_id,
            seed,
            ids,
            snapshot_every_entries: None,
            snapshot_every_bytes: 4 << 20,
            snapshot_pause: Duration::from_secs(10),
            digest_every: 1024,
            turn_steps: TURN_STEPS,
            newest_format: shoal_core::store::ENTRY_VERSION,
            logger: slog::Logger::root(slog::Discard, slog::o!()),
            bugs: BugSelection::none(),
        }
    }
}
