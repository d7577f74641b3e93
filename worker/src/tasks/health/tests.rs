//! Tests of Docker's health check rules.

use super::*;

const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn plan() -> HealthPlan {
    HealthPlan {
        command: vec!["true".to_owned()],
        interval: secs(10),
        timeout: secs(3),
        start_period: secs(20),
        start_interval: secs(2),
        retries: 2,
    }
}

/// Feeds in probes, each as (seconds since start, exit code), and returns the status after each.
fn run(plan: HealthPlan, probes: &[(u64, i32)]) -> Vec<HealthStatus> {
    let start = Instant::now();
    let mut health = Health::new(plan, start, HealthStatus::Starting, start);
    probes
        .iter()
        .map(|(second, code)| {
            let now = start + secs(*second);
            let probe = ProbeResult {
                started_at: now,
                exit_code: Some(*code),
                output: format!("at {second}"),
            };
            health.handle(probe, now)
        })
        .collect()
}

#[test]
fn failures_count_only_after_the_start_period_or_a_first_success() {
    use HealthStatus::{Healthy, Starting, Unhealthy};
    for (name, probes, expect) in [
        (
            "within the start period",
            vec![(2, 1), (4, 1), (6, 1)],
            vec![Starting; 3],
        ),
        (
            "past it",
            vec![(19, 1), (21, 1), (31, 1)],
            vec![Starting, Starting, Unhealthy],
        ),
        (
            "a success ends it",
            vec![(2, 0), (4, 1), (6, 1)],
            vec![Healthy, Healthy, Unhealthy],
        ),
        (
            "a success resets the failure count",
            vec![(2, 0), (4, 1), (6, 0), (8, 1)],
            vec![Healthy; 4],
        ),
        (
            "unhealthy recovers",
            vec![(30, 1), (40, 1), (50, 0)],
            vec![Starting, Unhealthy, Healthy],
        ),
    ] {
        assert_eq!(run(plan(), &probes), expect, "{name}");
    }
}

#[test]
fn probes_are_due_by_start_interval_then_interval() {
    let start = Instant::now();
    let mut health = Health::new(plan(), start, HealthStatus::Starting, start);
    assert_eq!(health.next_deadline(), Some(start + secs(2)));
    assert!(health.take_due(start + secs(1)).is_none());
    assert!(health.take_due(start + secs(2)).is_some());
    assert_eq!(health.next_deadline(), None, "one probe at a time");
    let failed = |began| ProbeResult {
        started_at: began,
        exit_code: None,
        output: "timed out".to_owned(),
    };
    health.handle(failed(start + secs(2)), start + secs(5));
    assert_eq!(
        health.next_deadline(),
        Some(start + secs(7)),
        "counted from the probe's end"
    );
    health.handle(failed(start + secs(21)), start + secs(24));
    assert_eq!(health.next_deadline(), Some(start + secs(34)));
    assert_eq!(health.last_output(), "timed out");
}

#[test]
fn service_check_overrides_image_check_by_field() {
    let image = HealthCheck {
        test: Some(HealthTest::CmdShell("curl -f localhost".to_owned())),
        interval: Some(secs(7)),
        retries: Some(9),
        ..HealthCheck::default()
    };
    let service = HealthCheck {
        retries: Some(4),
        timeout: Some(Duration::ZERO),
        ..HealthCheck::default()
    };
    let merged = HealthPlan::merge(Some(&service), Some(&image), &[]).unwrap();
    assert_eq!(merged.command, ["/bin/sh", "-c", "curl -f localhost"]);
    assert_eq!((merged.interval, merged.retries), (secs(7), 4));
    // An image's own shell runs the check, as in Docker.
    let shell = ["/bin/bash", "-lc"].map(str::to_owned);
    let by_shell = HealthPlan::merge(Some(&service), Some(&image), &shell).unwrap();
    assert_eq!(by_shell.command, ["/bin/bash", "-lc", "curl -f localhost"]);
    assert_eq!(
        (merged.timeout, merged.start_period, merged.start_interval),
        (secs(30), Duration::ZERO, secs(5))
    );
    let off = HealthCheck {
        test: Some(HealthTest::None),
        ..HealthCheck::default()
    };
    assert_eq!(HealthPlan::merge(Some(&off), Some(&image), &[]), None);
    assert_eq!(HealthPlan::merge(None, None, &[]), None);
}

#[test]
fn pause_suspends_probes_and_ignores_interrupted_one() {
    let start = Instant::now();
    let probe = |began, exit_code| ProbeResult {
        started_at: began,
        exit_code,
        output: String::new(),
    };
    let mut health = Health::new(plan(), start, HealthStatus::Healthy, start);
    health.pause();
    assert_eq!(health.next_deadline(), None);
    health.resume(start + secs(100));
    assert_eq!(health.next_deadline(), Some(start + secs(110)));
    // Pause while a probe is running, so that it times out. If two such timeouts counted, the container would
    // become unhealthy.
    for round in 1..4 {
        let now = start + secs(1000 * round);
        assert!(health.take_due(now).is_some());
        health.pause();
        let before_the_end = round == 2;
        if before_the_end {
            health.resume(now + secs(1));
            assert_eq!(health.next_deadline(), None, "one probe at a time");
        }
        assert_eq!(
            health.handle(probe(now, None), now + secs(3)),
            HealthStatus::Healthy
        );
        assert_eq!(health.next_deadline().is_some(), before_the_end);
        if !before_the_end {
            health.resume(now + secs(5));
        }
    }
    let now = start + secs(9000);
    assert!(health.take_due(now).is_some());
    health.handle(probe(now, Some(1)), now);
    assert_eq!(health.handle(probe(now, Some(1)), now), HealthStatus::Unhealthy);
}

#[test]
fn logs_the_latest_probes_and_the_failing_streak() {
    let start = Instant::now();
    let mut health = Health::new(plan(), start, HealthStatus::Healthy, start);
    for (number, exit_code) in [1, 1, 1, 1, 0, 1, 1].into_iter().enumerate() {
        let probe = ProbeResult {
            started_at: start,
            exit_code: Some(exit_code),
            output: number.to_string(),
        };
        health.handle(probe, start);
    }
    let outputs: Vec<&str> = health
        .log()
        .probes
        .iter()
        .map(|(probe, _)| &*probe.output)
        .collect();
    assert_eq!(outputs, ["2", "3", "4", "5", "6"]);
    assert_eq!(health.log().failing_streak, 2);
}

#[test]
fn frequent_network_probes_leave_a_task_the_usual_time_to_start() {
    let start = Instant::now();
    let mut health = Health::new(
        HealthPlan::for_network(None),
        start,
        HealthStatus::Starting,
        start,
    );
    let mut now = health.next_deadline().unwrap();
    assert_eq!(now - start, Duration::from_millis(100));
    let failure = |started_at| ProbeResult {
        started_at,
        exit_code: Some(1),
        output: String::new(),
    };
    while health.handle(failure(now), now) == HealthStatus::Starting {
        now = health.next_deadline().unwrap();
    }
    assert_eq!((now - start).as_secs(), 92);
}
