//! Tests that the cluster survives disks that hang, are full or hold an outdated copy.

use super::lab::{Lab, service};
use shoal_machine::{Input, ProposeError, StopReason, Token};

/// The maximum handover time in ticks: 3 s.
const MAX_HANDOVER_TICKS: u32 = 60;

#[test]
fn replaces_leader_with_hanging_disk() {
    let mut lab = Lab::with_voters(3);
    lab.hung.insert(1);
    let token = lab.submit(1, |token| Input::TransferLeadership { token, to: Some(9) });
    assert!(lab.reply(token).is_some(), "it still answers");
    let write = lab.submit(1, |token| create(token, "hanging"));
    let ticks = lab.until("another one leads", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    assert!(ticks <= MAX_HANDOVER_TICKS, "{ticks} ticks");
    let leader = lab.leader().unwrap();
    lab.create(leader, "web").unwrap();
    lab.repair_disk(1);
    lab.until("it follows", |lab| lab.has_service(1, "web"));
    assert_eq!(lab.reply(write), Some(&Err(ProposeError::OutcomeUnknown)));
    assert_eq!(lab.leader(), Some(leader));
}

#[test]
fn leader_stays_while_all_disks_are_slow() {
    let mut lab = Lab::with_voters(3);
    let term = lab.machine(1).term();
    lab.hung.extend([1, 2, 3]);
    let write = lab.submit(1, |token| create(token, "slow"));
    lab.tick(MAX_HANDOVER_TICKS);
    assert_eq!(lab.reply(write), None);
    for member in 1..=3 {
        lab.repair_disk(member);
    }
    assert!(matches!(lab.reply(write), Some(Ok(_))));
    lab.tick(MAX_HANDOVER_TICKS);
    assert_eq!((lab.leader(), lab.machine(1).term()), (Some(1), term));
}

#[test]
fn leader_stays_if_its_slow_write_ends_soon_after_the_followers() {
    let mut lab = Lab::with_voters(3);
    let term = lab.machine(1).term();
    lab.hung.extend([1, 2, 3]);
    lab.submit(1, |token| create(token, "slow"));
    lab.tick(MAX_HANDOVER_TICKS);
    lab.repair_disk(2);
    lab.repair_disk(3);
    lab.tick(20);
    lab.repair_disk(1);
    lab.tick(MAX_HANDOVER_TICKS);
    assert!(lab.has_service(1, "slow"));
    assert_eq!((lab.leader(), lab.machine(1).term()), (Some(1), term));
}

#[test]
fn replaces_leader_whose_every_write_takes_a_second() {
    let mut lab = Lab::with_voters(3);
    let writes = (1..20).find(|number| {
        lab.hung.insert(1);
        lab.submit(1, |token| create(token, &format!("slow-{number}")));
        lab.tick(20);
        lab.repair_disk(1);
        lab.tick(5);
        lab.leader().is_some_and(|leader| leader != 1)
    });
    assert!(matches!(writes, Some(4..=8)), "{writes:?}");
}

fn create(token: Token, name: &str) -> Input {
    Input::Propose {
        token,
        request: Box::new(service(name)),
        id: None,
    }
}

#[test]
fn replaces_leader_with_full_disk_permanently() {
    let mut lab = Lab::with_voters(3);
    lab.input(1, Input::Disk { full: true });
    let ticks = lab.until("another one leads", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    assert!(ticks <= MAX_HANDOVER_TICKS, "{ticks} ticks");
    // Kill the leader repeatedly. The member with the full disk must never lead for longer than a handover
    // takes.
    for _ in 0..5 {
        let leader = lab.leader().unwrap();
        lab.kill(leader);
        lab.until("a member with room leads", |lab| {
            lab.leader().is_some_and(|next| next != leader && next != 1)
        });
        lab.start(leader);
        let next = lab.leader().unwrap();
        lab.create(next, &format!("after-{leader}-{}", lab.applied(next)))
            .unwrap();
        lab.until("all have caught up", |lab| {
            lab.applied(leader) == lab.applied(next)
        });
    }
}

#[test]
fn leader_hands_over_each_time_its_disk_fills() {
    let mut lab = Lab::with_voters(3);
    for time in 1..=3 {
        lab.input(1, Input::Disk { full: true });
        let ticks = lab.until("another one leads", |lab| matches!(lab.leader(), Some(2 | 3)));
        assert!(ticks <= MAX_HANDOVER_TICKS, "time {time}: {ticks} ticks");
        lab.input(1, Input::Disk { full: false });
        lab.tick(5);
        let leader = lab.leader().unwrap();
        lab.request(leader, |token| Input::TransferLeadership { token, to: Some(1) })
            .unwrap();
        lab.until("it leads again", |lab| lab.leader() == Some(1));
        lab.tick(5);
    }
}

#[test]
fn member_elected_with_full_disk_hands_over() {
    let mut lab = Lab::with_voters(3);
    lab.input(2, Input::Disk { full: true });
    lab.request(1, |token| Input::TransferLeadership { token, to: Some(2) })
        .unwrap();
    let ticks = lab.until("a member with room leads", |lab| {
        matches!(lab.leader(), Some(1 | 3))
    });
    assert!(ticks <= MAX_HANDOVER_TICKS, "{ticks} ticks");
}

#[test]
fn retries_handover_after_lost_message() {
    let mut lab = Lab::with_voters(3);
    // Cut off each of the other members just when it is asked to take over, and reconnect it soon after.
    lab.cut = [3].into();
    lab.input(1, Input::Disk { full: true });
    lab.tick(5);
    lab.cut = [2].into();
    lab.tick(8);
    lab.cut.clear();
    assert_eq!(lab.leader(), Some(1));
    let ticks = lab.until("a member with room leads", |lab| {
        matches!(lab.leader(), Some(2 | 3))
    });
    assert!(ticks <= MAX_HANDOVER_TICKS, "{ticks} ticks");
}

#[test]
fn leader_stays_and_rejects_writes_if_all_disks_are_full() {
    let mut lab = Lab::with_voters(3);
    for member in 1..=3 {
        lab.input(member, Input::Disk { full: true });
    }
    lab.tick(200);
    let leader = lab.leader().unwrap();
    let term = lab.machine(1).term();
    lab.tick(200);
    assert_eq!((lab.leader(), lab.machine(1).term()), (Some(leader), term));
    assert_eq!(lab.create(leader, "web"), Err(ProposeError::DiskFull));
}

#[test]
fn member_with_outdated_files_stops_with_advice() {
    let mut lab = Lab::with_voters(3);
    let old = lab.copy_of(3);
    lab.fill(1, 20);
    lab.kill(3);
    lab.replace_files(3, old);
    lab.start(3);
    lab.until("it has stopped", |lab| lab.stopped.contains_key(&3));
    let reason = &lab.stopped[&3];
    assert!(matches!(reason, StopReason::OldCopy { .. }), "{reason}");
    assert!(reason.to_string().contains("join it again"), "{reason}");
    lab.create(1, "web").unwrap();
}

#[test]
fn detects_longer_outdated_log_by_its_terms() {
    let mut lab = Lab::with_voters(3);
    lab.request(1, |token| Input::TransferLeadership { token, to: Some(3) })
        .unwrap();
    lab.until("member 3 leads", |lab| lab.leader() == Some(3));
    lab.kill(1);
    lab.kill(2);
    // Member 3 is alone, so these entries are never committed. They make the backup of its log longer than
    // the log that later replaces them.
    for number in 0..20 {
        let request = Box::new(service(&format!("alone-{number}")));
        lab.submit(3, |token| Input::Propose {
            token,
            id: None,
            request,
        });
    }
    lab.kill(3);
    let old = lab.copy_of(3);
    lab.start(1);
    lab.start(2);
    lab.until("another member leads", |lab| matches!(lab.leader(), Some(1 | 2)));
    let leader = lab.leader().unwrap();
    lab.create(leader, "together").unwrap();
    lab.start(3);
    lab.until("member 3 has it", |lab| lab.has_service(3, "together"));
    lab.kill(3);
    lab.replace_files(3, old);
    lab.start(3);
    lab.until("it has stopped", |lab| lab.stopped.contains_key(&3));
    let reason = &lab.stopped[&3];
    assert!(matches!(reason, StopReason::OldCopy { .. }), "{reason}");
}
