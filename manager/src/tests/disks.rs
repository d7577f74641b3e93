//! Disks that hang, are full, or hold an old copy: the cluster goes on without them.

use super::lab::{Lab, service};
use shoal_machine::{Input, ProposeError, StopReason, Token};

/// 3 s.
const SOON: u32 = 60;

#[test]
fn a_leader_whose_disk_hangs_is_replaced() {
    let mut lab = Lab::grown(3);
    lab.hung.insert(1);
    let token = lab.put(1, |token| Input::TransferLeadership { token, to: Some(9) });
    assert!(lab.reply(token).is_some(), "it still answers");
    let write = lab.put(1, |token| create(token, "hanging"));
    let ticks = lab.until("another one leads", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    assert!(ticks <= SOON, "{ticks} ticks");
    let leader = lab.leader().unwrap();
    lab.create(leader, "web").unwrap();
    lab.mend_disk(1);
    lab.until("it follows", |lab| lab.has_service(1, "web"));
    assert_eq!(lab.reply(write), Some(&Err(ProposeError::OutcomeUnknown)));
    assert_eq!(lab.leader(), Some(leader));
}

fn create(token: Token, name: &str) -> Input {
    Input::Propose {
        token,
        request: Box::new(service(name)),
        id: None,
    }
}

#[test]
fn a_leader_whose_disk_is_full_is_replaced_and_does_not_come_back() {
    let mut lab = Lab::grown(3);
    lab.input(1, Input::Disk { full: true });
    let ticks = lab.until("another one leads", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    assert!(ticks <= SOON, "{ticks} ticks");
    // Whoever leads goes, again and again: never does the full one take over for longer than it takes to hand over.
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
fn a_leader_hands_over_each_time_that_its_disk_fills_up() {
    let mut lab = Lab::grown(3);
    for time in 1..=3 {
        lab.input(1, Input::Disk { full: true });
        let ticks = lab.until("another one leads", |lab| matches!(lab.leader(), Some(2 | 3)));
        assert!(ticks <= SOON, "time {time}: {ticks} ticks");
        lab.input(1, Input::Disk { full: false });
        lab.tick(5);
        let leader = lab.leader().unwrap();
        lab.ask(leader, |token| Input::TransferLeadership { token, to: Some(1) })
            .unwrap();
        lab.until("it leads again", |lab| lab.leader() == Some(1));
        lab.tick(5);
    }
}

#[test]
fn a_member_elected_with_a_full_disk_hands_over() {
    let mut lab = Lab::grown(3);
    lab.input(2, Input::Disk { full: true });
    lab.ask(1, |token| Input::TransferLeadership { token, to: Some(2) })
        .unwrap();
    let ticks = lab.until("a member with room leads", |lab| {
        matches!(lab.leader(), Some(1 | 3))
    });
    assert!(ticks <= SOON, "{ticks} ticks");
}

#[test]
fn a_member_that_did_not_hear_that_it_shall_lead_is_asked_again() {
    let mut lab = Lab::grown(3);
    // Each of the others is cut off in the moment in which it is asked, and there again soon.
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
    assert!(ticks <= SOON, "{ticks} ticks");
}

#[test]
fn where_every_disk_is_full_one_member_leads_and_refuses_writes() {
    let mut lab = Lab::grown(3);
    for member in 1..=3 {
        lab.input(member, Input::Disk { full: true });
    }
    lab.tick(200);
    let (leader, term) = (lab.leader().unwrap(), lab.machine(1).term());
    lab.tick(200);
    assert_eq!((lab.leader(), lab.machine(1).term()), (Some(leader), term));
    assert_eq!(lab.create(leader, "web"), Err(ProposeError::DiskFull));
}

#[test]
fn a_member_with_an_old_copy_of_its_files_says_what_to_do() {
    let mut lab = Lab::grown(3);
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
fn an_old_copy_that_is_longer_is_noticed_by_its_terms() {
    let mut lab = Lab::grown(3);
    lab.ask(1, |token| Input::TransferLeadership { token, to: Some(3) })
        .unwrap();
    lab.until("member 3 leads", |lab| lab.leader() == Some(3));
    lab.kill(1);
    lab.kill(2);
    // Nobody confirms these, and others take their places.
    for number in 0..20 {
        let request = Box::new(service(&format!("alone-{number}")));
        lab.put(3, |token| Input::Propose {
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
