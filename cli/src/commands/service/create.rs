//! `shoal service create IMAGE [COMMAND…]`.
//!
//! Builds the spec, prints the service ID and waits for the service to converge.

use super::{Client, WaitArgs, print_warnings};
use crate::{
    commands::request_id,
    complete::{Names, names},
    failure::usage,
    output::{note, print},
    registry_login,
    response::rpc_error,
    spec::{CreateLists, TaskFlags, one_of, random_service_name},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{Mode, ModeKind, RestartCondition, ServiceSpec, TaskSpec};
use std::collections::BTreeMap;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub(super) force: crate::journal::Force,
    /// Service name (default: random)
    #[arg(long)]
    name: Option<String>,
    /// Service mode; a job's tasks run until they complete
    #[arg(long, default_value = "replicated", value_parser = one_of(ModeKind::NAMES))]
    mode: ModeKind,
    #[command(flatten)]
    flags: TaskFlags,
    #[command(flatten)]
    lists: CreateLists,
    /// Do not query the registry to resolve the image digest
    #[arg(long)]
    no_resolve_image: bool,
    /// Send registry credentials to the cluster, so that nodes can pull the image
    #[arg(long)]
    with_registry_auth: bool,
    #[command(flatten)]
    wait: WaitArgs,
    /// Image to run
    #[arg(add = names(Names::Images))]
    image: String,
    /// Command to run instead of the image's default
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: CreateArgs) -> Result<()> {
    let wait = args.wait;
    let no_resolve_image = args.no_resolve_image;
    let with_registry_auth = args.with_registry_auth;
    let local_env = |name: &str| std::env::var(name).ok();
    if let Some(text) = args.flags.log.note() {
        note(&text);
    }
    let env = args.lists.read_env_files()?;
    let spec = build_spec(args, env, &local_env).map_err(usage)?;
    let connection = client.connect().await?;
    crate::commands::support::check(&connection, &[&spec]).await?;
    if with_registry_auth {
        // The login is stored only once the gate has passed, so this review must do without it.
        let plan = v1::CreateServiceRequest {
            spec: Some(spec.clone().into()),
            plan: true,
            no_resolve_image: true,
            ..v1::CreateServiceRequest::default()
        };
        if crate::commands::support::has_safe_changes(&connection).await? {
            let response = connection.control().create_service(plan).await;
            response.map_err(rpc_error)?;
        }
        registry_login::send_to_cluster(&connection, [(spec.name.clone(), &spec)]).await?;
    }
    let request = v1::CreateServiceRequest {
        spec: Some(spec.into()),
        request_id: request_id(),
        no_resolve_image,
        plan: false,
    };
    let response = connection
        .control()
        .create_service(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    print_warnings(&response.warnings);
    print(&format!("{}\n", response.id))?;
    wait.wait(&connection, vec![response.id]).await
}

/// Builds the spec from the flags.
fn build_spec(
    args: CreateArgs,
    env: BTreeMap<String, String>,
    local_env: &dyn Fn(&str) -> Option<String>,
) -> Result<ServiceSpec, String> {
    let mut spec = ServiceSpec {
        name: args.name.unwrap_or_else(random_service_name),
        labels: BTreeMap::new(),
        mode: match args.mode {
            ModeKind::Replicated => Mode::Replicated { replicas: 1 },
            ModeKind::Global => Mode::Global,
            ModeKind::ReplicatedJob => Mode::ReplicatedJob {
                completions: 1,
                concurrent: args.flags.concurrent(),
            },
            ModeKind::GlobalJob => Mode::GlobalJob,
        },
        task: TaskSpec::default(),
        ports: Vec::new(),
        ..ServiceSpec::default()
    };
    if spec.mode.is_job() {
        spec.task.restart.condition = RestartCondition::OnFailure;
    }
    let container = &mut spec.task.container;
    container.image = args.image;
    container.env = env;
    if !args.command.is_empty() {
        container.args = Some(args.command);
    }
    args.lists.apply(&mut spec, local_env)?;
    args.flags.apply(&mut spec)?;
    if !args.flags.sets_update() {
        crate::spec::set_default_update(&mut spec);
    }
    Ok(spec)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::spec::format_ports;
    use clap::Parser;
    use shoal_core::model::EndpointMode;
    use shoal_core::model::{NetworkMode, NetworkUse};
    use std::net::Ipv4Addr;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: CreateArgs,
    }

    /// Parses a command line into a spec.
    pub(crate) fn parse_spec(line: &str) -> Result<ServiceSpec, String> {
        let words = ["create"].into_iter().chain(line.split(' '));
        let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
        build_spec(line.args, BTreeMap::new(), &|name| {
            (name == "OWN").then(|| "mine".to_owned())
        })
    }

    #[test]
    fn flags_build_a_spec() {
        let spec = parse_spec(
            "--name web --replicas 3 -e A=1 -e OWN -e NONE -l a=b --container-label c -u 1:2 -w /x --hostname h \
             --mount type=bind,src=/a,dst=/b,ro --mount src=v,dst=/v -p 8080:80 -p 90-91:90-91/udp --constraint node.role==worker \
             --placement-pref spread=node.labels.z --limit-cpu 0.5 --limit-memory 64m --reserve-memory 32m \
             --restart-condition on-failure --restart-max-attempts 3 --health-cmd true --health-interval 2s \
             --stop-grace-period 1m30s --ulimit nofile=1:2 --sysctl a.b=1 --init --read-only \
             --network front --network name=back,alias=w,alias=www --endpoint-mode dnsrr --host a:host-gateway \
             --host six:[::1] --dns 192.0.2.1 --dns-search x.example --dns-option ndots:2 --cap-add NET_ADMIN --entrypoint /e img cmd -x",
        )
        .unwrap();
        let container = &spec.task.container;
        assert_eq!(spec.name, "web");
        assert_eq!(spec.mode, Mode::Replicated { replicas: 3 });
        assert_eq!(
            container.env,
            BTreeMap::from([("A".into(), "1".into()), ("OWN".into(), "mine".into())])
        );
        assert_eq!(container.labels, BTreeMap::from([("c".into(), String::new())]));
        assert_eq!(container.command, Some(vec!["/e".to_owned()]));
        assert_eq!(container.args, Some(vec!["cmd".to_owned(), "-x".to_owned()]));
        assert_eq!(container.mounts.len(), 2);
        assert!(container.mounts[0].read_only && container.init && container.read_only);
        assert_eq!(container.limits.memory.unwrap().0, 64 << 20);
        assert_eq!(spec.task.reservations.memory.0, 32 << 20);
        assert_eq!(spec.task.restart.max_attempts, Some(3));
        assert_eq!(container.stop_grace.unwrap().as_secs(), 90);
        assert_eq!(format_ports(&spec.ports), "*:8080->80/tcp, *:90-91->90-91/udp");
        assert_eq!(spec.endpoint_mode, EndpointMode::DnsRoundRobin);
        let networks = [
            ("front", vec![]),
            ("back", vec!["w".to_owned(), "www".to_owned()]),
        ];
        let networks = networks.map(|(network, aliases)| NetworkUse {
            network: network.to_owned(),
            aliases,
            ..NetworkUse::default()
        });
        assert_eq!(spec.task.networks, networks);
        assert_eq!(container.network, NetworkMode::Networks);
        let hosts = [("a", "host-gateway"), ("six", "::1")];
        assert_eq!(
            container.extra_hosts,
            hosts.map(|(name, address)| (name.to_owned(), address.to_owned()))
        );
        let dns = &container.dns;
        assert_eq!(dns.servers, [Ipv4Addr::new(192, 0, 2, 1)]);
        assert_eq!(
            (dns.search[0].as_str(), dns.options[0].as_str()),
            ("x.example", "ndots:2")
        );
        assert_eq!(container.user.as_deref(), Some("1:2"));
    }

    #[test]
    fn jobs_default_to_full_concurrency_and_restart_on_failure() {
        let job = |completions, concurrent| Mode::ReplicatedJob {
            completions,
            concurrent,
        };
        for (line, mode, condition) in [
            (
                "--mode replicated-job img",
                job(1, 1),
                RestartCondition::OnFailure,
            ),
            (
                "--mode replicated-job --replicas 5 img",
                job(5, 5),
                RestartCondition::OnFailure,
            ),
            (
                "--mode replicated-job --replicas 5 --max-concurrent 2 --restart-condition none img",
                job(5, 2),
                RestartCondition::None,
            ),
            (
                "--mode global-job img",
                Mode::GlobalJob,
                RestartCondition::OnFailure,
            ),
        ] {
            let spec = parse_spec(line).unwrap();
            assert_eq!(
                (spec.mode, spec.task.restart.condition),
                (mode, condition),
                "{line}"
            );
        }
    }

    #[test]
    fn rejects_invalid_flags() {
        for (line, expect) in [
            (
                "--mode global --replicas 2 img",
                "a global service has one task on every node",
            ),
            ("-p 8080:80:90:1 img", "expected an address of the host"),
            ("-p 53:53/dccp img", "the protocol tcp, udp or sctp"),
            ("--network host --network front img", "stand alone"),
            ("--network container:web --network front img", "stand alone"),
            ("--network name=host,alias=a img", "no aliases"),
            ("--endpoint-mode dns img", "vip, dnsrr"),
            ("--dns resolver img", "resolver"),
            ("--host a:b img", "expected NAME:ADDRESS"),
            ("--mount dst=/a --mount dst=/a img", "/a is mounted twice"),
            (
                "--mount type=bind,src=a,dst=/b img",
                "expected an absolute source",
            ),
            (
                "--mount type=tape,dst=/b img",
                "expected the type bind, volume, tmpfs or image",
            ),
            ("--config a,b img", "expected source, target"),
            ("--secret a --secret a img", "/run/secrets/a is used twice"),
            (
                "--mode global-job --replicas 2 img",
                "a global service has one task on every node",
            ),
            ("--max-concurrent 2 img", "expected the mode replicated-job"),
            ("--mode job img", "replicated-job, global-job"),
            ("--oom-score-adj 2000 img", "2000"),
        ] {
            let error = parse_spec(line).unwrap_err();
            assert!(error.contains(expect), "{line}: {error}");
        }
    }

    #[test]
    fn placement_restart_memory_and_group_flags_reach_their_fields() {
        let spec = parse_spec(
            "--replicas-max-per-node 2 --reserve-cpu 0.25 --restart-window 2m --memory-swappiness 0 \
             --group audio --group 20 --log-driver json-file --log-opt max-file=3 img",
        );
        let task = spec.unwrap().task;
        assert_eq!(task.placement.max_replicas_per_node, 2);
        assert_eq!(task.reservations.cpu.0, 250_000_000);
        assert_eq!(task.restart.window.unwrap().as_secs(), 120);
        assert_eq!(task.container.memory_swappiness, Some(0));
        assert_eq!(task.container.groups, ["audio", "20"]);
        assert_eq!(task.container.log.max_files, Some(3));
        assert!(parse_spec("--memory-swappiness 101 img").is_err());
    }

    #[test]
    fn flags_override_later_env_files_override_earlier() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            format!("--env-file={}", path.display())
        };
        let first = file("first", "# comment\nA=1\n\nB=1\nC=1\nRAW=\"a $B\" # kept\n");
        let second = file("second", "B=2\r\nC=2\nEMPTY=\n");
        let line = Line::try_parse_from(["create", "-e", "C=3", &first, &second, "img"]).unwrap();
        let env = line.args.lists.read_env_files().unwrap();
        let env = build_spec(line.args, env, &|_| None).unwrap().task.container.env;
        let found: Vec<_> = env
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        assert_eq!(found, ["A=1", "B=2", "C=3", "EMPTY=", "RAW=\"a $B\" # kept"]);
        let line = Line::try_parse_from(["create", &file("broken", "NOT OK=1\n"), "img"]).unwrap();
        let error = line.args.lists.read_env_files().unwrap_err().to_string();
        assert!(error.contains("broken"), "{error}");
    }

    #[test]
    fn bridge_is_the_default_network() {
        let plain = parse_spec("--name web img").unwrap();
        for name in ["bridge", "name=bridge"] {
            assert_eq!(
                parse_spec(&format!("--name web --network {name} img")).unwrap(),
                plain,
                "{name}"
            );
        }
        for (line, expect) in [
            (
                "--network bridge --network front img",
                "bridge is the default network",
            ),
            (
                "--network host --network bridge img",
                "bridge is the default network",
            ),
            ("--network name=bridge,alias=a img", "no aliases"),
            ("--network name=bridge,ip=10.0.0.5 img", "no addresses"),
        ] {
            let error = parse_spec(line).unwrap_err();
            assert!(error.contains(expect), "{line}: {error}");
        }
    }
}
