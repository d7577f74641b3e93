//! Keeps one `shoal-http` accepting connections, and the retiring ones up to date.
//!
//! The daemon holds the listeners too, so connections wait in the kernel while a process is replaced.

use super::link::ProxyRole;
use crate::network::RoutedServices;
use shoal_core::routing::routes::ProxyConfig;
use shoal_http_protocol::{Command, Listeners, ProxyPaths, ProxyProcess, Status};
use std::io;
use std::sync::Arc;

pub(super) struct Processes {
    paths: ProxyPaths,
    listeners: Option<Listeners>,
    active: Option<ProxyProcess>,
    /// Whether the active process is of another build.
    is_outdated: bool,
    /// They still need changes of the tasks, for the requests on their remaining connections.
    retiring: Vec<ProxyProcess>,
    /// The state that all processes have received.
    sent: Option<(RoutedServices, ProxyRole)>,
}

impl Processes {
    /// Adopts the processes of an earlier daemon.
    pub(super) async fn adopt(paths: ProxyPaths) -> Self {
        let mut found = ProxyProcess::find(&paths.sockets).await;
        // If that daemon died during a replacement, only the outdated process is sure to have a configuration.
        found.sort_by_key(|process| (process.listeners().is_some(), !process.runs(&paths.program)));
        let listeners = found.last().and_then(ProxyProcess::listeners);
        let active = found.pop_if(|_| listeners.is_some());
        let is_outdated = active
            .as_ref()
            .is_some_and(|process| !process.runs(&paths.program));
        Self {
            paths,
            listeners,
            active,
            is_outdated,
            retiring: found,
            sent: None,
        }
    }

    /// Starts or replaces the active process if necessary. After an error the previous one keeps serving.
    pub(super) async fn reconcile(&mut self, services: &RoutedServices, role: &ProxyRole) -> io::Result<()> {
        if !role.needs_proxy(services) {
            self.listeners = None;
            self.retiring.extend(self.active.take());
        } else if let ProxyRole::Serving(config) = role
            && (self.active.is_none() || self.is_outdated || self.ports() != Some(config.settings.ports()))
        {
            self.replace(services, config).await?;
        }
        Ok(())
    }

    /// Sends the changes to all processes, and returns the active one's status. Kills those that do not answer.
    pub(super) async fn update(
        &mut self,
        services: RoutedServices,
        role: ProxyRole,
        wishes: Command,
    ) -> Status {
        let (old_services, old_role) = self.sent.take().unzip();
        let mut command = Command {
            config: match &role {
                ProxyRole::Serving(config) if old_role.as_ref() != Some(&role) => Some(Arc::clone(config)),
                _ => None,
            },
            services: (old_services.as_ref() != Some(&services))
                .then(|| services.values().cloned().collect()),
            notices: true,
            ..wishes
        };
        self.sent = Some((services, role));
        let mut status = Status::default();
        if let Some(mut process) = self.active.take() {
            match process.call(&command).await {
                Ok(current) => (self.active, status) = (Some(process), current),
                Err(error) => {
                    tracing::warn!(%error, "shoal-http does not answer; restarting it");
                    process.kill().await;
                }
            }
        }
        (command.retire, command.metrics) = (true, false);
        for mut process in std::mem::take(&mut self.retiring) {
            match process.call(&command).await {
                Ok(old) => {
                    status.open_requests += old.open_requests;
                    self.retiring.push(process);
                }
                Err(_exited) => process.kill().await,
            }
        }
        status
    }

    pub(super) fn ports(&self) -> Option<[u16; 2]> {
        self.listeners.as_ref().map(Listeners::ports)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.active.is_none() && self.retiring.is_empty()
    }

    /// Completes when the active process has sent a notice or has exited.
    pub(super) async fn changed(&mut self) {
        let Some(process) = &mut self.active else {
            return std::future::pending().await;
        };
        if process.notice().await {
            return;
        }
        tracing::warn!("shoal-http exited; restarting it");
        self.retiring.extend(self.active.take());
    }

    async fn replace(&mut self, services: &RoutedServices, config: &Arc<ProxyConfig>) -> io::Result<()> {
        let listeners = Listeners::bind(config.settings.ports(), self.listeners.as_ref())?;
        let failed =
            |error| io::Error::other(format!("cannot start {}: {error}", self.paths.program.display()));
        let mut process = ProxyProcess::start(&self.paths, &listeners)
            .await
            .map_err(failed)?;
        let command = Command {
            config: Some(Arc::clone(config)),
            services: Some(services.values().cloned().collect()),
            ..Command::default()
        };
        if let Err(error) = process.call(&command).await {
            process.kill().await;
            return Err(failed(error));
        }
        self.retiring.extend(self.active.replace(process));
        (self.listeners, self.is_outdated) = (Some(listeners), false);
        Ok(())
    }
}
