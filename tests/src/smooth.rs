//! A service that drops no requests during a correct rolling update.
//!
//! Used to test and measure updates under load.

use crate::{Host, Lan, WAIT_TIMEOUT, dist, hello_image, until};
use anyhow::Result;
use std::fs;

/// The server is healthy once it responds, and finishes pending requests on shutdown. Updates replace two
/// tasks at a time.
const STACK: &str = "
services:
  web:
    image: hello:1
    command: [serve, ':80']
    ports: ['8080:80']
    healthcheck:
      test: [CMD, /hello, check, 'http://127.0.0.1/']
      start_period: 30s
      start_interval: 100ms
    deploy:
      replicas: REPLICAS
      update_config: { parallelism: 2, monitor: 100ms }
      rollback_config: { parallelism: 2, monitor: 100ms }
";

/// Deploys `smooth_web` and returns its published address on each host, once all respond.
pub fn start_smooth(lan: &Lan, hosts: &[Host], replicas: usize) -> Result<Vec<String>> {
    let archive = hello_image(&dist())?.display().to_string();
    for host in hosts {
        host.shoal(&["image", "load", "--input", &archive])?;
    }
    let file = hosts[0].dir().join("smooth.yaml");
    fs::write(&file, STACK.replace("REPLICAS", &replicas.to_string()))?;
    let file = file.display().to_string();
    hosts[0].shoal(&["stack", "deploy", "-q", "-c", &file, "smooth"])?;
    let addresses = (0..hosts.len()).map(|number| format!("198.51.100.{}:8080", 11 + number));
    let addresses: Vec<String> = addresses.collect();
    for address in &addresses {
        until("the port to be published", WAIT_TIMEOUT, || lan.net.get(address))?;
    }
    Ok(addresses)
}
