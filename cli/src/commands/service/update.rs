//! `shoal service update`: reads the spec, applies the flags and writes it back.
//!
//! The write is conditional on the version that was read. On a conflict, the flags are applied again to the
//! new spec.

use super::{Client, WaitArgs, print_warnings, rollback};
use crate::{
    commands::{conflict::retry_on_conflict, request_id},
    complete::{Names, names},
    connect::Connection,
    failure::usage,
    output::{note, print},
    progress::Wait,
    registry_login,
    response::{rpc_error, service_summary},
    spec::{CommandLine, TaskFlags, UpdateLists, parse_command_line},
};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::{
    model::{Service, ServiceSpec},
    report::verdict::{Goal, Target},
};

#[derive(Clone, Debug, Default, clap::Args)]
#[command(
    mut_arg("generic_resource", as_generic_resource_add),
    mut_args(exclude_rollback)
)]
pub(crate) struct UpdateArgs {
    /// Service image
    #[arg(long)]
    image: Option<String>,
    /// Service command arguments, split as a shell does
    #[arg(long, value_name = "COMMAND", value_parser = parse_command_line)]
    args: Option<CommandLine>,
    /// Replace all tasks even if nothing changed, or run an unscheduled job again
    #[arg(long)]
    force: bool,
    /// Roll back to the previous release
    #[arg(long)]
    rollback: bool,
    #[command(flatten)]
    flags: TaskFlags,
    #[command(flatten)]
    lists: UpdateLists,
    /// Do not query the registry to resolve the image digest
    #[arg(long)]
    no_resolve_image: bool,
    /// Send registry credentials to the cluster, so that nodes can pull the image
    #[arg(long)]
    with_registry_auth: bool,
    #[command(flatten)]
    wait: WaitArgs,
    /// Service name or ID
    #[arg(add = names(Names::Services))]
    pub(crate) service: String,
}

/// Renames a flag shared with `service create`, because Docker uses a different name in `service update`.
fn as_generic_resource_add(flag: clap::Arg) -> clap::Arg {
    flag.long("generic-resource-add")
        .alias(None)
        .alias("generic-resource")
        .help("Add or update a reserved generic resource (0 = none)")
}

/// Makes a flag conflict with `--rollback` if a rollback would ignore it.
fn exclude_rollback(flag: clap::Arg) -> clap::Arg {
    match flag.get_id().as_str() {
        "rollback" | "service" | "detach" | "quiet" | "no_resolve_image" | "with_registry_auth" => flag,
        _ => flag.conflicts_with("rollback"),
    }
}

pub(crate) async fn run(client: &Client, args: UpdateArgs) -> Result<()> {
    if args.rollback {
        return rollback::roll_back(client, &args.service, None, args.wait).await;
    }
    if let Some(text) = args.flags.log.note() {
        note(&text);
    }
    let connection = client.connect().await?;
    let local_env = |name: &str| std::env::var(name).ok();
    let mut id = String::new();
    let mut warnings = Vec::new();
    let response = Box::pin(retry_on_conflict(async || {
        let current = get_service(&connection, &args.service).await?;
        id = current.id.to_string();
        warnings = args.lists.unmatched(&current.spec);
        let spec = apply_flags(args.clone(), current.spec, &local_env).map_err(usage)?;
        crate::commands::support::check(&connection, &[&spec]).await?;
        let request = v1::UpdateServiceRequest {
            reference: id.clone(),
            version: current.meta.version.0,
            force: args.force,
            request_id: request_id(),
            no_resolve_image: args.no_resolve_image,
            ..v1::UpdateServiceRequest::replacing(spec.clone())
        };
        if args.with_registry_auth {
            // The login is stored only once the gate has passed, so this review must do without it.
            let plan = v1::UpdateServiceRequest {
                plan: true,
                no_resolve_image: true,
                ..request.clone()
            };
            if crate::commands::support::has_safe_changes(&connection).await?
                && let Err(status) = connection.control().update_service(plan).await
            {
                return Ok(Err(status));
            }
            registry_login::send_to_cluster(&connection, [(spec.name.clone(), &spec)]).await?;
        }
        Ok(connection.control().update_service(request).await)
    }))
    .await?;
    warnings.extend(response.warnings);
    print_warnings(&warnings);
    print(&format!("{}\n", args.service))?;
    let target = Target {
        revision: (response.revision > 0).then_some(response.revision),
        ..Target::new(id.parse()?, Goal::Ready)
    };
    let wait = Wait {
        warnings,
        ..Wait::of_targets(vec![target])
    };
    args.wait.apply(wait).follow(&connection).await
}

/// Replaces the service's tasks without changing its spec.
pub(crate) async fn force_update(client: &Client, service: &str, wait: WaitArgs) -> Result<()> {
    let args = UpdateArgs {
        force: true,
        wait,
        service: service.to_owned(),
        ..UpdateArgs::default()
    };
    Box::pin(run(client, args)).await
}

/// Fetches the current state of a service.
pub(crate) async fn get_service(connection: &Connection, reference: &str) -> Result<Service> {
    let request = v1::GetServiceRequest {
        reference: reference.to_owned(),
    };
    let response = connection
        .control()
        .get_service(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let summary = response.service.context("the manager sent no service")?;
    Ok(service_summary(summary)?.service)
}

/// Returns `spec` with the flags applied.
fn apply_flags(
    args: UpdateArgs,
    mut spec: ServiceSpec,
    local_env: &dyn Fn(&str) -> Option<String>,
) -> Result<ServiceSpec, String> {
    let default = crate::spec::default_update(&spec);
    let has_defaults = spec.update == default && !args.flags.sets_update();
    let container = &mut spec.task.container;
    if let Some(image) = args.image {
        container.image = image;
        // Clear the digest, so that the manager resolves it again: the tag may point to a new image.
        container.image_digest = None;
    }
    if let Some(CommandLine(words)) = args.args {
        container.args = (!words.is_empty()).then_some(words);
    }
    args.lists.apply(&mut spec, local_env)?;
    let mode = spec.mode;
    args.flags.apply(&mut spec)?;
    if has_defaults && crate::spec::default_update(&spec) != default {
        crate::spec::set_default_update(&mut spec);
    }
    if spec.automation.autoscale.is_some() && spec.mode != mode {
        return Err("--replicas: the autoscaler sets the count; use --autoscale-min, --autoscale-max or --no-autoscale".to_owned());
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::service::create::tests::parse_spec;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: UpdateArgs,
    }

    fn check(create: &str, update: &str, expect: &str) {
        let mut before = parse_spec(create).unwrap();
        before.task.container.image_digest = Some("sha256:aa".to_owned());
        let words = ["update"].into_iter().chain(update.split(' ')).chain(["web"]);
        let args = Line::try_parse_from(words).unwrap().args;
        let after = apply_flags(args, before, &|_| None).unwrap();
        // The expected spec is given as the equivalent `create` command.
        let mut expected = parse_spec(expect).unwrap();
        expected.task.container.image_digest = after.task.container.image_digest.clone();
        assert_eq!(after, expected, "{update}");
    }

    #[test]
    fn update_matches_equivalent_create() {
        const BASE: &str = "--name web -e A=1 -e B=2 -l x=1 --mount dst=/a --mount dst=/b -p 80:80 --constraint c1 --cap-add X";
        for (update, expect) in [
            ("--replicas 5", "--replicas 5 "),
            ("--env-add A=9 --env-add C=3 --env-rm B", ""),
        ] {
            let expect = match update {
                "--replicas 5" => format!("{expect}{BASE} img"),
                _ => format!("{BASE} img").replace("-e A=1 -e B=2", "-e A=9 -e C=3"),
            };
            check(&format!("{BASE} img"), update, &expect);
        }
        for (update, from, to) in [
            ("--label-rm x --label-add y=2", "-l x=1", "-l y=2"),
            (
                "--mount-rm /a --mount-add type=tmpfs,dst=/b",
                "--mount dst=/a --mount dst=/b",
                "--mount type=tmpfs,dst=/b",
            ),
            ("--publish-rm 80 --publish-add 90:91", "-p 80:80", "-p 90:91"),
            ("--publish-add 81:80", "-p 80:80", "-p 80:80 -p 81:80"),
            ("--publish-rm 80:80", "-p 80:80 ", ""),
            ("--publish-rm 80/udp", "", ""),
            ("--network-add front", "-e A=1", "--network front -e A=1"),
            ("--network-add host", "-e A=1", "--network host -e A=1"),
            ("--endpoint-mode dnsrr", "-e A=1", "--endpoint-mode dnsrr -e A=1"),
            (
                "--dns-add 1.1.1.1 --dns-search-add x --dns-option-add use-vc",
                "-e A=1",
                "--dns 1.1.1.1 --dns-search x --dns-option use-vc -e A=1",
            ),
            (
                "--constraint-rm c1 --constraint-add c2",
                "--constraint c1",
                "--constraint c2",
            ),
            ("--cap-drop X", "--cap-add X", "--cap-drop X"),
            ("--args 9", " img", " img 9"),
            ("--image new", " img", " new"),
            (
                "--user 5 --limit-memory 1g",
                "-e A=1",
                "--user 5 --limit-memory 1g -e A=1",
            ),
            ("--no-healthcheck", "-e A=1", "--no-healthcheck -e A=1"),
            ("--tty=false --init", "-e A=1", "--init -e A=1"),
        ] {
            let create = format!("{BASE} img");
            check(&create, update, &create.replace(from, to));
        }
    }

    #[test]
    fn adds_removes_and_aliases_networks() {
        for (before, update, after) in [
            (
                "--network a --network b",
                "--network-rm a --network-add c",
                "--network b --network c",
            ),
            ("--network a", "--network-rm a", ""),
            ("--network a", "--network-rm a --network-add bridge", ""),
            (
                "--network bridge",
                "--network-rm bridge --network-add a",
                "--network a",
            ),
            (
                "--network a",
                "--network-add name=a,alias=x",
                "--network name=a,alias=x",
            ),
            (
                "--network host",
                "--network-rm host --network-add a",
                "--network a",
            ),
            (
                "--network a",
                "--network-rm a --network-add none",
                "--network none",
            ),
            (
                "--dns 1.1.1.1 --host a:1.1.1.2",
                "--dns-rm 1.1.1.1 --host-rm a:1.1.1.2",
                "",
            ),
        ] {
            let line = |flags: &str| format!("--name web {flags} img").replace("  ", " ");
            check(&line(before), update, &line(after));
        }
        for (before, update, expect) in [
            ("--network a", "--network-rm b", "does not join b; it joins a"),
            ("--network a", "--network-add host", "stand alone"),
            (
                "--network a",
                "--network-add bridge",
                "bridge is the default network",
            ),
            ("--network a", "--network-rm bridge", "does not join bridge"),
            ("--network host", "--network-rm bridge", "does not join bridge"),
            ("--network host", "--network-add a", "stand alone"),
        ] {
            let before = parse_spec(&format!("--name web {before} img")).unwrap();
            let words = ["update"].into_iter().chain(update.split(' ')).chain(["web"]);
            let args = Line::try_parse_from(words).unwrap().args;
            let error = apply_flags(args, before, &|_| None).unwrap_err();
            assert!(error.contains(expect), "{update}: {error}");
        }
    }

    #[test]
    fn rollback_rejects_flags_that_change_the_spec() {
        for (flags, is_accepted) in [
            ("-d -q", true),
            ("--env-rm A", false),
            ("--tty=false", false),
            ("--force", false),
        ] {
            let words = ["update", "--rollback"]
                .into_iter()
                .chain(flags.split(' '))
                .chain(["web"]);
            assert_eq!(Line::try_parse_from(words).is_ok(), is_accepted, "{flags}");
        }
    }

    #[test]
    fn only_new_image_clears_digest() {
        for (update, expect) in [
            ("--image other", None),
            ("--env-add A=1", Some("sha256:aa".to_owned())),
        ] {
            let mut before = parse_spec("--name web img").unwrap();
            before.task.container.image_digest = Some("sha256:aa".to_owned());
            let words = ["update"].into_iter().chain(update.split(' ')).chain(["web"]);
            let args = Line::try_parse_from(words).unwrap().args;
            let after = apply_flags(args, before, &|_| None).unwrap();
            assert_eq!(after.task.container.image_digest, expect);
        }
    }

    #[test]
    fn generic_resource_add_flag_is_in_help() {
        let help = <Line as clap::CommandFactory>::command()
            .render_help()
            .to_string();
        assert!(help.contains("--generic-resource-add <KIND=NUMBER>"), "{help}");
        for update in ["--generic-resource-add gpu=2", "--generic-resource gpu=2"] {
            check(
                "--name web img",
                update,
                "--name web --generic-resource gpu=2 img",
            );
        }
    }

    #[test]
    fn list_flags_change_only_named_items() {
        const BASE: &str = "--name web --container-label a=1 --container-label b=2 \
            --placement-pref spread=node.labels.a --placement-pref spread=node.labels.b --group 10 --group 20 \
            --sysctl net.a=1 --sysctl net.b=2 --ulimit nofile=1:2 --ulimit nproc=3 --host a:192.0.2.1 \
            --dns-search a.example --dns-search b.example --dns-option use-vc --dns-option ndots:2 img";
        for (update, from, to) in [
            ("--container-label-add c=3", " img", " --container-label c=3 img"),
            ("--container-label-add a=9", "label a=1", "label a=9"),
            ("--container-label-rm a", "--container-label a=1 ", ""),
            (
                "--container-label-add a=9 --container-label-rm a",
                "label a=1",
                "label a=9",
            ),
            (
                "--placement-pref-add spread=node.labels.c",
                " img",
                " --placement-pref spread=node.labels.c img",
            ),
            ("--placement-pref-add spread=node.labels.a", "", ""),
            (
                "--placement-pref-rm spread=node.labels.a",
                "--placement-pref spread=node.labels.a ",
                "",
            ),
            ("--group-add 30", " img", " --group 30 img"),
            ("--group-add 10", "", ""),
            ("--group-rm 10", "--group 10 ", ""),
            ("--sysctl-add net.c=3", " img", " --sysctl net.c=3 img"),
            ("--sysctl-add net.a=9", "net.a=1", "net.a=9"),
            ("--sysctl-rm net.a", "--sysctl net.a=1 ", ""),
            ("--sysctl-rm net.a=1", "--sysctl net.a=1 ", ""),
            ("--ulimit-add core=0", " img", " --ulimit core=0 img"),
            ("--ulimit-add nofile=5:6", "nofile=1:2", "nofile=5:6"),
            ("--ulimit-rm nofile", "--ulimit nofile=1:2 ", ""),
            ("--ulimit-rm nofile=1:2", "--ulimit nofile=1:2 ", ""),
            ("--host-add a:192.0.2.2", " img", " --host a:192.0.2.2 img"),
            ("--host-add a:192.0.2.1", "", ""),
            ("--dns-search-rm a.example", "--dns-search a.example ", ""),
            ("--dns-option-rm ndots:2", "--dns-option ndots:2 ", ""),
        ] {
            assert!(BASE.contains(from), "{from}");
            check(BASE, update, &BASE.replace(from, to));
        }
    }

    #[test]
    fn a_device_rule_is_added_once() {
        let mut spec = parse_spec("--name web img").unwrap();
        for rule in ["c 42:* rmw", "b 8:0 r", "c 42:* rmw"] {
            let line = Line::try_parse_from(["update", "--device-cgroup-rule-add", rule, "web"]);
            spec = apply_flags(line.unwrap().args, spec, &|_| None).unwrap();
        }
        assert_eq!(spec.task.container.device_rules, ["c 42:* rmw", "b 8:0 r"]);
    }

    #[test]
    fn single_settings_are_kept_changed_and_reset() {
        for (setting, other, reset) in [
            (
                "--replicas-max-per-node=2",
                "--replicas-max-per-node=3",
                "--replicas-max-per-node=0",
            ),
            ("--reserve-cpu=0.5", "--reserve-cpu=2", "--reserve-cpu=0"),
            (
                "--restart-window=1m",
                "--restart-window=5s",
                "--restart-window=0s",
            ),
            (
                "--memory-swappiness=60",
                "--memory-swappiness=0",
                "--memory-swappiness=-1",
            ),
            (
                "--log-opt=max-file=3",
                "--log-opt=max-size=1m",
                "--log-driver=local",
            ),
        ] {
            let create = format!("--name web {setting} img");
            check(&create, "--env-rm A", &create);
            check(&create, other, &create.replace(setting, other));
            check(&create, reset, "--name web img");
        }
    }
}
