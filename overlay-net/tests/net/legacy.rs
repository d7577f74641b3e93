//! An `iptables-legacy` firewall, which nftables does not show, is reported with a remedy until it accepts
//! container traffic.

use std::net::IpAddr;
use std::process::Command;

use shoal_overlay_net::desired::{PortKey, Protocol};

use crate::world::{HOST, World, request_tcp, until, with_host};

/// Runs a shell command in the test's host.
fn run(line: &str) {
    let done = Command::new("sh").args(["-ec", line]).output().unwrap();
    let stderr = String::from_utf8_lossy(&done.stderr);
    assert!(
        done.status.success(),
        "{line} (of the package iptables): {stderr}"
    );
}

async fn wait_for_problems(world: &World, expect: usize) -> Vec<String> {
    let status = world.net().status();
    until("the expected problems are reported", || async {
        status.borrow().problems.len() == expect
    })
    .await;
    let problems = status.borrow().problems.clone();
    for problem in &problems {
        assert!(
            problem.description.starts_with("the chain FORWARD of ip"),
            "{problem:?}"
        );
    }
    problems.into_iter().map(|problem| problem.remedy).collect()
}

#[test]
fn reports_legacy_firewall_until_it_accepts() {
    with_host(|mut world| async move {
        let container = world.container(11, &["blue"]).await;
        container.serve(80, "here");
        let key = PortKey {
            protocol: Protocol::Tcp,
            address: None,
            port: 8080,
        };
        world.publish(key, Some(100), &[(&container, 80)]).await;
        for (program, host) in ["iptables-legacy", "ip6tables-legacy"].into_iter().zip(HOST) {
            let host: IpAddr = host.parse().unwrap();
            // A table that does not drop our packets is not reported.
            run(&format!(
                "{program} -A FORWARD -i lo -j DROP; {program} -A FORWARD -o eth9 -j ACCEPT"
            ));
            assert!(request_tcp(&world.outside, host, 8080).await.is_ok());
            assert!(wait_for_problems(&world, 0).await.is_empty());
            run(&format!("{program} -P FORWARD DROP"));
            let remedies = wait_for_problems(&world, 1).await;
            assert!(request_tcp(&world.outside, host, 8080).await.is_err());
            run(&remedies[0]);
            assert!(wait_for_problems(&world, 0).await.is_empty());
            assert!(
                request_tcp(&world.outside, host, 8080)
                    .await
                    .unwrap()
                    .starts_with("here ")
            );
        }
        run("iptables-legacy -P FORWARD ACCEPT; iptables-legacy -F; iptables-legacy -A FORWARD -j REJECT");
        wait_for_problems(&world, 1).await;
    });
}
