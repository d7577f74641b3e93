//! The probed paths to the other nodes: when each is probed next, and its reachability, MTU and quality.
//!
//! Handling a message or a timer touches only one path. The more nodes there are, the less often each healthy
//! path is probed, so that an idle node sends a constant number of probes. New and blocked paths share a rate limit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::quality::{Defect, MAX_ROUNDS, PathQuality};

/// Interval between probe rounds on a path with a problem.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval on the healthy paths of a small cluster. With the retries, a dead path shows within five seconds.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(3);
/// Time after which a probe counts as unacknowledged.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of consecutive unacknowledged probes after which a node is unreachable.
const MAX_MISSED_PROBES: u32 = 3;
/// Probe sizes, as bytes below the link MTU. They match common overheads: another tunnel (VXLAN, GRE, IPsec,
/// WireGuard, PPPoE), or a link with an MTU of 1,400 or 1,280.
pub(super) const MTU_STEPS: [u32; 7] = [0, 8, 50, 80, 100, 120, 220];
/// Number of rounds that must lose only the large probes before the path MTU is lowered. A single one may be
/// chance.
const MTU_CONFIRM_ROUNDS: u32 = 2;
/// That number on a path which also loses small probes.
const LOSSY_MTU_CONFIRM_ROUNDS: u32 = 12;
/// A link with a larger MTU has jumbo frames, which a gateway cuts to the size of Ethernet.
const MAX_ORDINARY_MTU: u32 = 2000;
/// The sizes that replace the last three steps on such a link: what remains of 1,500 bytes in the plain tunnel and in the
/// mesh, and the minimum of IPv6.
const SIZES_BELOW_JUMBO: [u32; 3] = [1450, 1420, 1280];
/// Number of back-to-back rounds in an on-demand check.
const CHECK_ROUNDS: u32 = 6;
/// Interval between those rounds, long enough for probes of every size to be acknowledged.
const CHECK_ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum average interval between rounds on all paths together, except in an on-demand check.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// Number of rounds that may start at once after a quiet period.
const ROUND_BURST: u32 = 64;

/// The way in which a node is unreachable through the tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unreachable {
    /// Packets from the node arrive, but packets to it do not.
    OneWay,
    /// No packets from the node arrive either.
    BothWays,
}

/// The paths to all other nodes.
#[derive(Debug, Default)]
pub(super) struct Paths {
    paths: BTreeMap<IpAddr, Path>,
    /// Each path's next probe round.
    schedule: BTreeSet<(Instant, IpAddr)>,
    /// The nodes whose findings may have changed.
    changed: BTreeSet<IpAddr>,
    /// The earliest time at which the rate limit allows another round.
    next_round: Option<Instant>,
}

/// What the probes show about one path.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) unreachable: Option<Unreachable>,
    /// The path MTU, as bytes below the link MTU.
    pub(super) mtu_reduction: Option<u32>,
    pub(super) defect: Option<Defect>,
}

/// The probes to send on one path: an unpadded one, and one for each of the first `sizes` of `MTU_STEPS`.
#[derive(Debug)]
pub(super) struct ProbeRound {
    pub(super) number: u64,
    pub(super) sizes: usize,
}

/// The state of the path to one node.
#[derive(Debug)]
pub(super) struct Path {
    pub(super) probe_at: Instant,
    /// The number of the latest probe round.
    pub(super) number: u64,
    /// Interval between rounds while the path is healthy.
    idle_interval: Duration,
    /// Whether the managers have marked the node as down.
    down: bool,
    missed_probes: u32,
    /// While probes go unacknowledged, a message received after this time proves that the opposite direction
    /// still works. Earlier ones do not count: on a busy machine, messages sent before an outage may be read
    /// much later.
    since: Instant,
    pub(super) received_at: Option<Instant>,
    /// Whether the node failed to confirm a container's stop in time and has sent nothing since. Later
    /// requests skip it.
    pub(super) late: bool,
    /// Whether the node failed to confirm a container's start in time and has confirmed nothing since. Later
    /// starts do not wait for it.
    pub(super) lagging: bool,
    /// The `MTU_STEPS` index of the largest probe that was acknowledged in the last round.
    largest_acked: Option<u8>,
    /// Number of consecutive rounds in which only smaller probes were acknowledged.
    reduced_rounds: u32,
    /// The path MTU, as bytes below the link MTU.
    mtu_reduction: u32,
    quality: PathQuality,
    /// The time of the last answer that was too fast for a slow path.
    fast_at: Option<Instant>,
    /// Remaining rounds of an on-demand check.
    pub(super) check_rounds: u32,
}

/// Returns the size of the probes for one of the `MTU_STEPS`.
pub(super) fn probe_size(link_mtu: u32, reduction: u32) -> u32 {
    let mut replaced = MTU_STEPS
        .into_iter()
        .rev()
        .zip(SIZES_BELOW_JUMBO.into_iter().rev());
    let replacement = replaced.find(|(step, _)| *step == reduction && link_mtu > MAX_ORDINARY_MTU);
    replacement.map_or(link_mtu.saturating_sub(reduction), |(_, size)| size)
}

impl Paths {
    /// Sets the nodes. Existing paths keep their state.
    pub(super) fn set_nodes(&mut self, nodes: &BTreeSet<IpAddr>, down: &BTreeSet<IpAddr>, now: Instant) {
        self.changed.extend(self.paths.keys());
        // Reset the path of a node that is no longer down. The probes lost while it was down say nothing
        // about the path.
        self.paths.retain(|node, path| {
            let has_returned = path.down && !down.contains(node);
            nodes.contains(node) && !(has_returned && path.is_unreachable())
        });
        for (rank, node) in nodes.iter().enumerate() {
            let path = self.paths.entry(*node).or_insert_with(|| Path::new(now));
            // The intervals differ, so that the rounds are spread out. They average one round a second.
            path.idle_interval =
                IDLE_INTERVAL.max(Duration::from_millis(500 * (nodes.len() + 2 * rank) as u64));
            path.down = down.contains(node);
        }
        self.schedule = self.iter().map(|(node, path)| (path.probe_at, node)).collect();
    }

    pub(super) fn get(&self, node: IpAddr) -> Option<&Path> {
        self.paths.get(&node)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (IpAddr, &Path)> {
        self.paths.iter().map(|(node, path)| (*node, path))
    }

    /// Changes the path to a node. Returns `None` if the node is unknown.
    pub(super) fn update<T>(&mut self, node: IpAddr, change: impl FnOnce(&mut Path) -> T) -> Option<T> {
        let path = self.paths.get_mut(&node)?;
        self.schedule.remove(&(path.probe_at, node));
        let result = change(path);
        self.schedule.insert((path.probe_at, node));
        self.changed.insert(node);
        Some(result)
    }

    /// Starts an on-demand check of all paths.
    pub(super) fn begin_check(&mut self, now: Instant) {
        for path in self.paths.values_mut() {
            (path.probe_at, path.check_rounds) = (now, CHECK_ROUNDS);
        }
        self.schedule = self.paths.keys().map(|node| (now, *node)).collect();
        self.next_round = None;
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let (at, _) = *self.schedule.first()?;
        Some(at.max(self.next_round.unwrap_or(at)))
    }

    /// Starts the next round that is due, and returns it with its node.
    pub(super) fn begin_due_round(&mut self, now: Instant) -> Option<(IpAddr, ProbeRound)> {
        self.next_deadline().filter(|at| *at <= now)?;
        let (_, node) = *self.schedule.first()?;
        if self.get(node)?.check_rounds == 0 {
            let oldest = now.checked_sub(ROUND_INTERVAL * (ROUND_BURST - 1)).unwrap_or(now);
            self.next_round = Some(oldest.max(self.next_round.unwrap_or(oldest)) + ROUND_INTERVAL);
        }
        self.update(node, |path| (node, path.begin_round(now)))
    }

    /// Returns the findings that may have changed since the last call, or all of them.
    pub(super) fn take_findings(&mut self, all: bool, now: Instant) -> Vec<(IpAddr, Findings)> {
        if all {
            self.changed.extend(self.paths.keys());
        }
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed
            .map(|node| {
                (
                    node,
                    self.get(node).map(|path| path.findings(now)).unwrap_or_default(),
                )
            })
            .collect()
    }
}

impl Path {
    fn new(now: Instant) -> Self {
        Self {
            probe_at: now,
            number: 0,
            idle_interval: IDLE_INTERVAL,
            down: false,
            missed_probes: 0,
            since: now,
            received_at: None,
            late: false,
            lagging: false,
            largest_acked: None,
            reduced_rounds: 0,
            mtu_reduction: 0,
            quality: PathQuality::default(),
            fast_at: None,
            check_rounds: 0,
        }
    }

    /// Records a message from the node. If it was unreachable and silent, it may be back, so it is probed at once. That
    /// probe can be lost too, so the retry delay is reset.
    pub(super) fn record_message(&mut self, now: Instant) {
        if self.is_unreachable() && self.received_at.is_none_or(|at| at <= self.since) {
            self.probe_at = self.probe_at.min(now + CHECK_ROUND_INTERVAL);
            self.missed_probes = MAX_MISSED_PROBES + 1;
        }
        (self.received_at, self.late) = (Some(now), false);
    }

    /// Returns whether requests wait for this node.
    pub(super) fn is_responsive(&self) -> bool {
        !self.is_unreachable() && !self.late
    }

    /// Records the acknowledgement of a probe. A late one, from any of the last `MAX_MISSED_PROBES` rounds,
    /// counts too: a busy node responds late, and further rounds would only add to its load.
    pub(super) fn record_ack(&mut self, number: u64, step: Option<u8>, now: Instant) {
        if self.quality.record_ack(number, step, now) {
            self.fast_at = Some(now);
        }
        if !(self.number.saturating_sub(MAX_MISSED_PROBES.into())..=self.number).contains(&number) {
            return;
        }
        if self.missed_probes > 0 {
            self.missed_probes = 0;
            self.probe_at = now + self.pause(now);
        }
        self.largest_acked = [self.largest_acked, step].into_iter().flatten().min();
    }

    /// Returns the latest round-trip time.
    pub(super) fn rtt(&self) -> Option<Duration> {
        self.quality.rtt()
    }

    /// Starts a probe round. The sizes below the link MTU are only needed once a probe has been lost.
    fn begin_round(&mut self, now: Instant) -> ProbeRound {
        let is_routine = self.check_rounds == 0 && self.quality.is_lossless();
        let sizes = if is_routine { 1 } else { MTU_STEPS.len() };
        if self.missed_probes == 0 {
            self.update_mtu();
        } else if self.missed_probes == 1 {
            self.since = now + PROBE_TIMEOUT / 2;
        }
        self.number += 1;
        self.missed_probes += 1;
        self.check_rounds = self.check_rounds.saturating_sub(1);
        if self.is_unreachable() {
            self.quality = PathQuality::default();
            self.probe_at = now + self.retry_delay();
        } else {
            self.quality.begin(self.number, sizes, now);
            self.probe_at = now + PROBE_TIMEOUT;
        }
        ProbeRound {
            number: self.number,
            sizes,
        }
    }

    /// Returns the delay between rounds while the node is unreachable. It starts short and doubles, because most outages end soon.
    fn retry_delay(&self) -> Duration {
        if self.down {
            return self.idle_interval.max(PROBE_INTERVAL);
        }
        let factor = 2_u32.saturating_pow(self.missed_probes - MAX_MISSED_PROBES - 1);
        PROBE_TIMEOUT.saturating_mul(factor).min(PROBE_INTERVAL)
    }

    /// Returns the delay between an acknowledged round and the next one.
    fn pause(&self, now: Instant) -> Duration {
        if self.check_rounds > 0 {
            CHECK_ROUND_INTERVAL
        } else if !self.is_measured() {
            PROBE_TIMEOUT
        } else if self.quality.defect(now) == Some(Defect::Lossy) {
            PROBE_INTERVAL
        } else {
            self.idle_interval
        }
    }

    fn findings(&self, now: Instant) -> Findings {
        let is_recent =
            |at: Instant| at > self.since && now.saturating_duration_since(at) < PROBE_INTERVAL * 2;
        let mut findings = Findings {
            mtu_reduction: Some(self.mtu_reduction).filter(|bytes| *bytes > 0),
            ..Findings::default()
        };
        match (self.down, self.is_unreachable()) {
            (true, _) => {}
            (false, false) => findings.defect = self.defect(now),
            (false, true) if self.received_at.is_some_and(is_recent) => {
                findings.unreachable = Some(Unreachable::OneWay);
            }
            (false, true) => findings.unreachable = Some(Unreachable::BothWays),
        }
        findings
    }

    /// Returns the path's defect. Busy hosts answer late, and retries or a check can replace all recent rounds within seconds.
    /// A fast answer therefore refutes `Slow` for as long as its round would be kept on a quiet path.
    fn defect(&self, now: Instant) -> Option<Defect> {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < self.idle_interval * MAX_ROUNDS;
        let defect = self.quality.defect(now);
        defect.filter(|defect| *defect != Defect::Slow || !self.fast_at.is_some_and(is_recent))
    }

    /// Returns whether the node is unreachable. The comparison is strict because `missed_probes` includes the
    /// latest probe, which may still be acknowledged.
    pub(super) fn is_unreachable(&self) -> bool {
        self.missed_probes > MAX_MISSED_PROBES
    }

    /// Returns whether enough rounds agree on the path MTU.
    fn is_measured(&self) -> bool {
        self.number > u64::from(MTU_CONFIRM_ROUNDS)
            && (self.reduced_rounds == 0 || self.reduced_rounds >= self.confirming_rounds())
    }

    fn confirming_rounds(&self) -> u32 {
        if self.quality.has_loss() {
            LOSSY_MTU_CONFIRM_ROUNDS
        } else {
            MTU_CONFIRM_ROUNDS
        }
    }

    /// Updates the path MTU from the last round, in which at least one probe was acknowledged.
    fn update_mtu(&mut self) {
        let largest_acked = self.largest_acked.take();
        if self.number == 0 || largest_acked == Some(0) {
            (self.reduced_rounds, self.mtu_reduction) = (0, 0);
            return;
        }
        self.reduced_rounds += 1;
        let rounds = self.confirming_rounds();
        if self.reduced_rounds >= rounds {
            // On a lossy path, one round can miss the largest size that fits.
            let earlier = if self.quality.has_loss() {
                self.quality.largest_acked(rounds)
            } else {
                None
            };
            let acked = largest_acked.map(usize::from).into_iter().chain(earlier);
            let step = acked.min().unwrap_or(MTU_STEPS.len() - 1);
            self.mtu_reduction = MTU_STEPS.get(step).copied().unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Defect, Paths, ROUND_BURST, ROUND_INTERVAL};
    use std::collections::BTreeSet;
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::{Duration, Instant};

    /// Acknowledges every round that is due before `end`, and returns the probed nodes.
    fn probed_until(paths: &mut Paths, end: Instant) -> Vec<IpAddr> {
        let mut probed = Vec::new();
        while let Some(now) = paths.next_deadline().filter(|at| *at < end) {
            let (node, super::ProbeRound { number, .. }) = paths.begin_due_round(now).unwrap();
            paths.update(node, |path| {
                (0..7)
                    .map(Some)
                    .chain([None])
                    .for_each(|step| path.record_ack(number, step, now));
            });
            assert!(
                paths
                    .take_findings(false, now)
                    .iter()
                    .map(|(node, _)| *node)
                    .eq([node])
            );
            probed.push(node);
        }
        probed
    }

    #[test]
    fn an_unreachable_node_is_probed_again_soon_and_then_rarely() {
        let mut paths = Paths::default();
        let start = Instant::now();
        let node = IpAddr::from(Ipv4Addr::new(192, 0, 2, 1));
        paths.set_nodes(&BTreeSet::from([node]), &BTreeSet::new(), start);
        let lose_rounds = |paths: &mut Paths, count: usize| {
            let delays = (0..count).map(|_| {
                let now = paths.next_deadline().unwrap();
                paths.begin_due_round(now).unwrap();
                (paths.get(node).unwrap().probe_at - now).as_millis()
            });
            Vec::from_iter(delays)
        };
        assert_eq!(
            lose_rounds(&mut paths, 8),
            [500, 500, 500, 500, 1000, 2000, 4000, 8000]
        );
        assert_eq!(lose_rounds(&mut paths, 100), [10_000; 100]);
        // Only the first message is a sign of recovery. Further ones show that the path is blocked in one direction.
        for expected in [[1000, 2000], [4000, 8000]] {
            let now = paths.next_deadline().unwrap();
            paths.update(node, |path| path.record_message(now));
            assert_eq!(lose_rounds(&mut paths, 2), expected);
            assert!(paths.get(node).unwrap().is_unreachable());
        }
    }

    #[test]
    fn packet_loss_lowers_no_mtu_and_hides_no_narrow_path() {
        check_lossy_path(0, None);
        check_lossy_path(3, Some(80));
    }

    fn check_lossy_path(first_fitting_step: u8, reduction: Option<u32>) {
        let node = IpAddr::from([10, 0, 0, 1]);
        let start = Instant::now();
        let mut paths = Paths::default();
        let mut random = 1_u32;
        let mut found = None;
        let mut arrives = || {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            random > u32::MAX / 4
        };
        paths.set_nodes(&[node].into(), &BTreeSet::new(), start);
        for _ in 0..2000 {
            let now = paths.next_deadline().unwrap();
            let (_, round) = paths.begin_due_round(now).unwrap();
            let sizes = u8::try_from(round.sizes).unwrap();
            for step in (first_fitting_step..sizes).map(Some).chain([None]) {
                if arrives() {
                    paths.update(node, |path| path.record_ack(round.number, step, now));
                }
            }
            found = paths.get(node).unwrap().findings(now).mtu_reduction;
            assert!(
                found.is_none() || found == reduction,
                "{found:?} in round {}",
                round.number
            );
        }
        assert_eq!(found, reduction);
    }

    #[test]
    fn checks_on_busy_hosts_do_not_make_a_path_slow() {
        let node = IpAddr::from([10, 0, 0, 1]);
        let start = Instant::now();
        let mut paths = Paths::default();
        paths.set_nodes(&[node].into(), &BTreeSet::new(), start);
        probed_until(&mut paths, start + Duration::from_secs(60));
        // Answers each of these rounds after 150 ms, and returns the time and the defect after the last one.
        let answer_late = |paths: &mut Paths, rounds: u32| {
            let mut now = start;
            for _ in 0..rounds {
                let sent = paths.next_deadline().unwrap();
                let (_, round) = paths.begin_due_round(sent).unwrap();
                now = sent + Duration::from_millis(150);
                for step in (0..7).map(Some).chain([None]) {
                    paths.update(node, |path| path.record_ack(round.number, step, now));
                }
            }
            (now, paths.get(node).unwrap().findings(now).defect)
        };
        let mut now = start + Duration::from_secs(60);
        for _ in 0..3 {
            paths.begin_check(now);
            let defect;
            (now, defect) = answer_late(&mut paths, super::CHECK_ROUNDS);
            assert_eq!(defect, None);
        }
        assert_eq!(answer_late(&mut paths, 12).1, Some(Defect::Slow), "it has lasted");
    }

    #[test]
    fn probes_on_a_jumbo_link_also_fit_through_an_ethernet_gateway() {
        let sizes = |mtu| super::MTU_STEPS.map(|step| super::probe_size(mtu, step));
        assert_eq!(sizes(8951), [8951, 8943, 8901, 8871, 1450, 1420, 1280]);
        assert_eq!(sizes(1450), [1450, 1442, 1400, 1370, 1350, 1330, 1230]);
    }

    #[test]
    fn only_an_on_demand_check_probes_a_large_cluster_at_once() {
        let nodes: BTreeSet<IpAddr> = (1..=3_000).map(|bits| Ipv4Addr::from_bits(bits).into()).collect();
        let mut paths = Paths::default();
        let start = Instant::now();
        let rounds_at = |paths: &mut Paths, now| std::iter::from_fn(|| paths.begin_due_round(now)).count();
        paths.set_nodes(&nodes, &BTreeSet::new(), start);
        assert_eq!(rounds_at(&mut paths, start), ROUND_BURST as usize);
        let later = start + ROUND_INTERVAL * 20;
        assert_eq!(rounds_at(&mut paths, later), 20);
        paths.begin_check(later);
        assert_eq!(rounds_at(&mut paths, later), nodes.len());
    }

    #[test]
    fn idle_probe_rate_does_not_grow_with_the_cluster() {
        const SECONDS: u64 = 10_000;
        for count in [1, 5, 40, 3_000] {
            let nodes: BTreeSet<IpAddr> = (1..=count).map(|bits| Ipv4Addr::from_bits(bits).into()).collect();
            let mut paths = Paths::default();
            let start = Instant::now();
            paths.set_nodes(&nodes, &BTreeSet::new(), start);
            let measured = start + Duration::from_secs(2) + ROUND_INTERVAL * 3 * count;
            assert_eq!(probed_until(&mut paths, measured).len(), 3 * nodes.len());
            let probed = probed_until(&mut paths, measured + Duration::from_secs(SECONDS));
            assert!(
                probed.len() as u64 <= SECONDS * 12 / 10,
                "{count} nodes: {} rounds",
                probed.len()
            );
            assert_eq!(BTreeSet::from_iter(probed), nodes);
        }
    }
}
