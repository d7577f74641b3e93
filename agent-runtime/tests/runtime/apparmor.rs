//! Tests of the AppArmor profile. Without AppArmor, they check that no problem is reported.

use futures::StreamExt;
use shoal_agent_runtime::{APPARMOR_PROFILE, ExecOutput, ExecSpec};

use crate::world::{DEADLINE, World};

/// Prints the process's profile and whether it can mount, which its capabilities would allow.
const PROBE_SCRIPT: &str = "cat /proc/self/attr/apparmor/current 2>/dev/null || echo nothing; \
    mount -t tmpfs none /tmp 2>/dev/null && echo mounts || echo mounts not";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn profile_applies_to_main_and_exec_processes() {
    let world = World::new().await;
    let problems = world.runtime.problems().await;
    assert!(problems.is_empty(), "{problems:?}");
    let expected = if world.runtime.facts().apparmor {
        format!("{APPARMOR_PROFILE} (enforce)\nmounts not\n")
    } else {
        "nothing\nmounts\n".to_owned()
    };
    let mut spec = world.spec(&["sh", "-c", &format!("{PROBE_SCRIPT}; echo end; sleep 1000")]);
    spec.cap_add = vec!["SYS_ADMIN".to_owned()];
    let id = spec.id.clone();
    world.runtime.create(spec).await.unwrap();
    world.runtime.start(&id).await.unwrap();
    let logged = async {
        while !world.log(&id).contains("end\n") {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, logged).await.unwrap();
    assert_eq!(world.log(&id), format!("{expected}end\n"));
    let exec = ExecSpec {
        args: ["sh", "-c", PROBE_SCRIPT].map(str::to_owned).to_vec(),
        env: Vec::new(),
        workdir: None,
        user: None,
        privileged: false,
        tty: None,
        stdin: false,
    };
    let session = world.runtime.exec(&id, exec).await.unwrap();
    let output = session
        .output
        .map(|chunk| match chunk.unwrap() {
            ExecOutput::Stdout(bytes) | ExecOutput::Stderr(bytes) => bytes,
        })
        .collect::<Vec<_>>();
    let output = tokio::time::timeout(DEADLINE, output).await.unwrap().concat();
    assert_eq!(String::from_utf8(output).unwrap(), expected);
    world.runtime.remove(&id).await.unwrap();
}
