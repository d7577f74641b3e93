//! Service options that reach beyond the container: shared PID and IPC namespaces, image mounts, block I/O
//! limits and MAC addresses.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, text, until};
use std::fs;

const SHARING: &str = "
services:
  app:
    image: busybox:1
    network_mode: none
    stop_signal: KILL
    command: [sh, -c, 'echo from app > /dev/shm/word; exec sleep 100000']
  helper:
    image: busybox:1
    network_mode: none
    stop_signal: KILL
    pid: service:app
    ipc: service:app
    command: [sleep, '200000']
";

/// Creates a host and deploys this file as the stack `app`.
fn host_with_stack(name: &str, file: impl FnOnce(&Host) -> Result<String>) -> Result<Host> {
    let host = Host::with_busybox(name)?;
    host.import_busybox("site:1")?;
    let path = host.dir().join("compose.yaml");
    fs::write(&path, file(&host)?)?;
    host.shoal(&["stack", "deploy", "-c", &path.display().to_string(), "app"])?;
    Ok(host)
}

#[test]
fn service_shares_pid_and_ipc_and_follows_replacement() -> Result<()> {
    let host = host_with_stack("sharing", |_| Ok(SHARING.to_owned()))?;
    let script = "ps -o args | grep -c '^sleep [12]00000'; cat /dev/shm/word; readlink /proc/self/ns/ipc";
    let probe = |task: &str| host.shoal(&["exec", task, "sh", "-c", script]);
    let id = |service: &str| -> Result<String> { Ok(text(&host.wait_running(service, 1)?[0], "ID")) };
    let app = id("app_app")?;
    let helper = id("app_helper")?;
    let both = |task: &str| {
        until("the namespaces to be shared", WAIT_TIMEOUT, || {
            let seen = probe(task)?;
            ensure!(seen.starts_with("2\nfrom app\nipc:["), "{seen}");
            Ok(seen)
        })
    };
    let seen = both(&helper)?;
    ensure!(seen == both(&app)?, "they have different namespaces");

    // A debug container can join the namespaces too, as users do when the target's image has no tools.
    let args = "run --rm --network container:app_app --pid container:app_app --ipc container:app_app busybox:1 sh -c";
    let args: Vec<&str> = args.split(' ').chain([script]).collect();
    ensure!(host.shoal(&args)? == seen, "the run has different namespaces");
    let error = host.shoal_fails(
        125,
        &["run", "--rm", "--pid", "container:nobody", "busybox:1", "true"],
    )?;
    ensure!(error.contains("there is no service \"nobody\""), "{error}");

    // Replacing `app` kills the helper's processes, since they share a PID namespace. The helper's next task
    // joins the new `app`.
    host.shoal(&["service", "update", "-q", "--force", "app_app"])?;
    let next = host.wait_replaced("app_helper", &helper)?;
    both(&next)?;
    host.finish()
}

/// Creates a device node for one of the machine's disks, used only to set a limit. Returns its path and
/// `MAJOR:MINOR`.
fn disk(host: &Host) -> Result<(String, String)> {
    let disk = fs::read_dir("/sys/block")?.next();
    let disk = disk.context("this test needs a machine with a disk")??.path();
    let numbers = fs::read_to_string(disk.join("dev"))?.trim().to_owned();
    let path = host.dir().join("disk-file").display().to_string();
    host.run("mknod", &format!("{path} b {}", numbers.replace(':', " ")))?;
    Ok((path, numbers))
}

#[test]
fn image_mounts_blkio_limits_and_mac_addresses() -> Result<()> {
    let mut numbers = String::new();
    let host = host_with_stack("options", |host| {
        let disk = disk(host)?;
        numbers = disk.1;
        Ok(format!(
            "
services:
  web:
    image: busybox:1
    stop_signal: KILL
    command: [sleep, '100000']
    mac_address: 02:42:AC:11:00:02
    networks:
      back: {{mac_address: 02:42:ac:11:00:03}}
      front:
    blkio_config:
      weight: 300
      device_write_bps: [{{path: {}, rate: 1mb}}]
    volumes:
      - {{type: image, source: 'site:1', target: /site}}
      - {{type: image, source: 'site:1', target: /bin/only, image: {{subpath: bin/busybox}}}}
    deploy: {{replicas: 2}}
networks:
  front:
  back: {{internal: true}}
",
            disk.0
        ))
    })?;
    for task in host.running("app_web", 2)? {
        let script = "cat /sys/class/net/eth0/address /sys/class/net/eth1/address; ls /site/bin/sh /bin/only; \
                      touch /site/x 2> /dev/null || echo kept; ping -c 1 -w 5 1.web > /dev/null && echo answered; \
                      cd /sys/fs/cgroup; cat blkio/blkio.throttle.write_bps_device io.max 2> /dev/null";
        let seen = host.shoal(&["exec", &task, "sh", "-c", &format!("{script}; true")])?;
        let expect = "02:42:ac:11:00:02\n02:42:ac:11:00:03\n/bin/only\n/site/bin/sh\nkept\nanswered\n";
        let limits = seen.strip_prefix(expect).with_context(|| seen.clone())?;
        ensure!(
            limits.starts_with(&numbers) && limits.contains("1048576"),
            "{seen}"
        );
    }
    let args = "run --rm --mac-address 02:42:ac:11:00:04 --mount type=image,source=site:1,target=/site busybox:1 cat \
                 /sys/class/net/eth0/address /site/etc/passwd";
    let output = host.shoal(&args.split_whitespace().collect::<Vec<_>>())?;
    ensure!(output.starts_with("02:42:ac:11:00:04\nroot:"), "{output}");
    host.finish()
}
