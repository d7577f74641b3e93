//! The examples in the help of the main commands, also shown in the man pages and `docs/commands.md`.
//!
//! Attach one with `#[command(after_help = examples::NAME)]`. A test parses every example.

pub(crate) const DEV_UP: &str = "Examples:
  # Start a local cluster in the background
  shoal dev up --detach";

pub(crate) const DEV_DOWN: &str = "Examples:
  # Stop the local cluster and delete its data
  shoal dev down --purge";

pub(crate) const CLUSTER_INIT: &str = "Examples:
  # Create a cluster whose first manager is reachable at 10.0.0.1
  shoal cluster init --advertise-addr 10.0.0.1";

pub(crate) const CLUSTER_JOIN: &str = "Examples:
  # Join with the token that `shoal cluster join-token` prints on a manager
  shoal cluster join --token TOKEN 10.0.0.1:2377";

pub(crate) const CLUSTER_BACKUP: &str = "Examples:
  # Back up to a store from `shoal backup store create`
  shoal cluster backup --to far

  # Write an encrypted file on this machine
  shoal cluster backup --output prod.backup --password-file password.txt";

pub(crate) const CLUSTER_RESTORE: &str = "Examples:
  # Restore the newest backup in a bucket
  shoal cluster restore s3://bucket/prod --endpoint https://s3.example.com --keys-file keys.txt --password-file password.txt

  # Rehearse a restore while the cluster keeps running
  shoal cluster restore prod.backup --password-file password.txt --as-new-cluster";

pub(crate) const CLUSTER_JOIN_TOKEN: &str = "Examples:
  # Print the command that adds a worker
  shoal cluster join-token worker

  # Invalidate the manager token and create a new one
  shoal cluster join-token --rotate manager";

pub(crate) const CLUSTER_CLIENT_CERT: &str = "Examples:
  # Issue a certificate for `shoal context import` on another machine
  shoal cluster client-cert --name ada --output ada.toml";

pub(crate) const CONTEXT_IMPORT: &str = "Examples:
  # Import a file from `shoal cluster client-cert` as the context 'prod'
  shoal context import prod ada.toml";

pub(crate) const PLUGIN_INSTALL: &str = "Examples:
  # Install rclone's plugin as the volume driver 'rclone', with verbose logs
  shoal plugin install --alias rclone rclone/docker-volume-rclone:amd64 args=-v";

pub(crate) const STACK_DEPLOY: &str = "Examples:
  # Deploy the Compose file in this directory as the stack 'app'
  shoal stack deploy app

  # Preview the changes from two merged files
  shoal stack deploy --plan -c compose.yaml -c prod.yaml app";

pub(crate) const STACK_CONFIG: &str = "Examples:
  # Validate a Compose file without deploying it
  shoal stack config --quiet --strict -c compose.yaml";

pub(crate) const STACK_ROLLBACK: &str = "Examples:
  # Undo the last deploy
  shoal stack rollback app

  # Return to a revision that `shoal stack history` lists
  shoal stack rollback --to 3 app";

pub(crate) const STACK_RM: &str = "Examples:
  # Remove a stack and wait until its containers have stopped
  shoal stack rm --detach=false app";

pub(crate) const SERVICE_CREATE: &str = "Examples:
  # Run three replicas, reachable on port 8080 of every node
  shoal service create --name web --replicas 3 --publish 8080:80 nginx

  # Run one task on every node
  shoal service create --name agent --mode global prom/node-exporter";

pub(crate) const SERVICE_UPDATE: &str = "Examples:
  # Roll out a new image, and roll back if it fails
  shoal service update --image nginx:1.27 --update-failure-action rollback web

  # Replace all tasks without changing the service
  shoal service update --force web";

pub(crate) const SERVICE_SCALE: &str = "Examples:
  # Set the number of replicas of two services
  shoal service scale web=5 worker=2";

pub(crate) const SERVICE_ROLLBACK: &str = "Examples:
  # Return to a revision that `shoal service history` lists
  shoal service rollback --to 3 web";

pub(crate) const SERVICE_LS: &str = "Examples:
  # Print the name and replica count of each service
  shoal service ls --format '{{.Name}} {{.Replicas}}'";

pub(crate) const SERVICE_PS: &str = "Examples:
  # List the current tasks, without those that were replaced
  shoal service ps --filter desired-state=running web";

pub(crate) const SERVICE_LOGS: &str = "Examples:
  # Follow the output of all replicas, starting ten minutes ago
  shoal service logs --follow --since 10m web";

pub(crate) const SERVICE_WHY: &str = "Examples:
  # Find out why a replica is not running
  shoal service why web";

pub(crate) const NODE_UPDATE: &str = "Examples:
  # Move all tasks off a node before maintenance
  shoal node update --availability drain node2

  # Add a label for the constraint node.labels.disk==ssd
  shoal node update --label-add disk=ssd node2";

pub(crate) const NETWORK_CREATE: &str = "Examples:
  # Create an overlay network without access to the outside
  shoal network create --internal --subnet 10.20.0.0/24 backend";

pub(crate) const SECRET_CREATE: &str = "Examples:
  # Create a secret from a file
  shoal secret create tls-key ./key.pem

  # Create a secret from an environment variable
  shoal secret create --env DB_PASSWORD db-password";

pub(crate) const CONFIG_CREATE: &str = "Examples:
  # Create a config from a file
  shoal config create nginx-conf ./nginx.conf";

pub(crate) const BUILD: &str = "Examples:
  # Build the Dockerfile in this directory
  shoal build --tag app:1 .";

pub(crate) const LOGIN: &str = "Examples:
  # Log in to a private registry; prompts for the password
  shoal login --username ada registry.example.com";

pub(crate) const EVENTS: &str = "Examples:
  # Show the task events of the last hour, then follow new ones
  shoal events --since 1h --filter type=task";

pub(crate) const RUN: &str = "Examples:
  # Open a shell in a temporary container
  shoal run --rm -it alpine sh

  # Run a web server in the background
  shoal run --detach --name web --publish 8080:80 nginx";

pub(crate) const EXEC: &str = "Examples:
  # Open a shell in the first replica of the service 'web'
  shoal exec -it web.1 sh";

pub(crate) const COMPLETION: &str = "Examples:
  # Install the completion for bash
  shoal completion bash > /etc/bash_completion.d/shoal";

/// Returns the command's examples without the heading and the indentation.
pub(crate) fn of(command: &clap::Command) -> Option<Vec<String>> {
    let text = command.get_after_help()?.to_string();
    let lines = text.strip_prefix("Examples:\n")?.lines();
    Some(lines.map(|line| line.trim_start().to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use crate::{
        args::{Arguments, visible_commands},
        argv::insert_separator,
    };
    use clap::Parser;
    use std::ffi::OsString;

    /// Splits a command line at spaces outside single quotes, and drops a redirection.
    fn words(line: &str) -> Vec<OsString> {
        let parts = line.split(" > ").next().unwrap().split('\'').enumerate();
        let words = parts.flat_map(|(index, part)| match index % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
        words.map(OsString::from).collect()
    }

    #[test]
    fn examples_are_valid_uses_of_their_commands() {
        let mut commands = visible_commands();
        commands.retain(|command| command.get_after_help().is_some());
        assert!(
            commands.len() >= 25,
            "only {} commands have examples",
            commands.len()
        );
        for command in commands {
            let name = command.get_bin_name().unwrap();
            let lines = super::of(&command).expect(name);
            for line in lines
                .iter()
                .filter(|line| !line.is_empty() && !line.starts_with('#'))
            {
                assert!(line.starts_with(&format!("{name} ")), "{name}: {line}");
                if let Err(error) = Arguments::try_parse_from(insert_separator(words(line))) {
                    panic!("{line}: {error}");
                }
            }
        }
    }
}
