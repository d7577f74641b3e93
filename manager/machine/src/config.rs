//! What a machine is started with, and every bound it keeps, each with its reason.
//!
//! Made by the shell and the simulator; never changed while the machine runs.

use super::bugs::Planted;
use shoal_core::model::IdGen;
use std::time::Duration;

/// Between two ticks; the shell calls `step(Input::Tick)` this often.
pub const TICK: Duration = Duration::from_millis(50);

/// Election timeouts are drawn from 500 to 1000 ms: long against a synced write and a round trip, short
/// enough that a lost leader is replaced within a second.
pub(crate) const ELECTION_TICKS: usize = 10;
pub(crate) const MAX_ELECTION_TICKS: usize = 20;

/// 100 ms: five heartbeats fit the shortest election timeout.
pub(crate) const HEARTBEAT_TICKS: usize = 2;

/// The shortest election timeout. Whoever was heard within it can be counted on.
pub(crate) const ANSWER_PATIENCE: Duration = Duration::from_millis(500);

/// One Raft append message: a follower far behind is sent parts that never hold up a heartbeat.
pub(crate) const MAX_APPEND_BYTES: u64 = 1 << 20;

/// Raft append messages on their way to one follower.
pub(crate) const MAX_APPENDS_IN_FLIGHT: usize = 64;

/// Entries proposed and not yet applied: enough to keep the disk busy while one is synced.
pub(crate) const MAX_ENTRIES_IN_FLIGHT: usize = 256;

/// Their bytes: a few of the largest user transactions.
pub(crate) const MAX_BYTES_IN_FLIGHT: usize = 16 << 20;

/// Users' requests that wait for room; more are told to come back.
pub(crate) const MAX_REQUESTS_QUEUED: usize = 1024;

/// Requests remembered for their time, about 100 MB: more than 800 a second for ten minutes are told to come back.
pub(crate) const MAX_REQUESTS_KNOWN: usize = 500_000;

/// A user's transaction, encoded. Above it, the leader's other work would be held up noticeably.
pub const MAX_USER_ENTRY_BYTES: usize = 4 << 20;

/// One of the system's own entries, encoded; a larger plan is cut into several.
pub const MAX_SYSTEM_ENTRY_BYTES: usize = 512 << 10;

/// Changes in a user's transaction.
pub const MAX_USER_CHANGES: usize = 10_000;

/// Steps of one planning turn: a few milliseconds, so that ticks and Raft messages come through in time.
const TURN_STEPS: usize = 1_000;

/// A leader that is never idle still plans a turn of its backlog this often.
pub(crate) const MAX_BACKLOG_PAUSE: Duration = Duration::from_millis(20);

/// Turns within one call of `step`: what one turn plans, the next may build on (a task is created, then
/// placed), and all of it shares one sync.
pub(crate) const TURNS_PER_STEP: usize = 8;

/// A step that comes this long after the last one means that the process did not run: nobody could be
/// heard meanwhile. Twenty missed ticks, and well below the three heartbeats that make a node down.
pub(crate) const LOOP_GAP: Duration = Duration::from_secs(1);

/// How long a leader that stops waits for another to take over.
pub(crate) const HANDOVER_PATIENCE: Duration = Duration::from_secs(1);

/// A write takes milliseconds. One that takes this long holds up the whole cluster if this member leads it.
pub(crate) const DISK_PATIENCE: Duration = Duration::from_secs(1);

/// A member that was asked to lead because this one's disk is unfit, and gave leadership back, is left alone for so long:
/// its own disk is no better.
pub(crate) const ASK_AGAIN: Duration = Duration::from_secs(60);

/// A member that did not take over is asked again after this: meanwhile there is time to ask the others.
pub(crate) const ASK_NEXT: Duration = Duration::from_secs(1);

/// A read waits for a leader this long: two elections, with a lost vote between them.
pub(crate) const READ_PATIENCE: Duration = Duration::from_secs(5);

/// An answer takes a round trip between members, or two; what takes longer is lost.
pub(crate) const READ_AGAIN: Duration = Duration::from_millis(200);

/// Reads that wait for the leader's answer. One question serves all of them.
pub(crate) const MAX_READS_WAITING: usize = 10_000;

/// The snapshot interval of a new cluster, for which the pause between snapshots is chosen.
pub(crate) const DEFAULT_SNAPSHOT_INTERVAL: u32 = 10_000;

/// Entries kept behind a snapshot, so that a follower slightly behind needs no snapshot: so many at most, and half of the
/// bytes after which the next one is due.
pub(crate) const ENTRIES_KEPT: u64 = 1_000;

/// Entries kept beyond that for followers that are being sent a snapshot: what is written in minutes at full load. Whoever
/// needs more is sent another snapshot.
pub(crate) const MAX_HELD_BYTES: usize = 64 << 20;

/// Nothing is kept for a follower that has been silent for so long: it may never come back.
pub(crate) const FOLLOWER_PATIENCE: Duration = Duration::from_secs(30);

/// However large the state is and however much is written, the log takes no more than so many times the bytes that it takes for
/// a small state at rest.
pub(crate) const MOST_BYTES_FACTOR: usize = 8;

/// Digests remembered for comparison; a follower may be this many checks behind.
pub(crate) const DIGESTS_KEPT: usize = 16;

/// What a machine is started with.
#[derive(Debug)]
pub struct MachineConfig {
    /// This member's Raft id, never 0, never reused.
    pub raft_id: u64,
    /// Seeds the election timeouts: the same seed gives the same timeouts.
    pub seed: u64,
    /// Mints the ids of what this member creates while it leads; seeded apart from every other's.
    pub ids: IdGen,
    /// A snapshot is made after this many entries; absent, the cluster's `snapshot_interval` applies.
    pub snapshot_every_entries: Option<u64>,
    /// Or after this many bytes of entries, for a small state. They are in memory, be there ever so little to do.
    pub snapshot_every_bytes: usize,
    /// Under load a snapshot is made no sooner after the last: it costs as much as many writes. The log may grow to
    /// `MOST_BYTES_FACTOR` times those bytes meanwhile.
    pub snapshot_pause: Duration,
    /// Members compare the hash of their state every so many entries.
    pub digest_every: u64,
    /// Steps of one planning turn.
    pub turn_steps: usize,
    /// Where Raft's own log lines go.
    pub logger: slog::Logger,
    pub bugs: Planted,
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
            logger: slog::Logger::root(slog::Discard, slog::o!()),
            bugs: Planted::none(),
        }
    }
}
