//! The proxy's shared state, and the loop that applies the daemon's commands to it.
//!
//! The loop has the main thread to itself, so that load does not delay a change.

use crate::{access_log::AccessLog, lock, metrics, server, table::Table};
use shoal_http_protocol::{Channel, Command, Status};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{net::UnixListener, time::interval};
use tokio_util::sync::CancellationToken;

/// The interval at which unused connections to tasks are closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Proxy {
    table: Mutex<Arc<Table>>,
    pub(crate) access_log: AccessLog,
    pub(crate) rates: crate::limits::Rates,
    pub(crate) dashboard_socket: PathBuf,
    /// Cancelled by the first configuration.
    pub(crate) configured: CancellationToken,
    pub(crate) retiring: CancellationToken,
    /// Cancelled, and then replaced, to close the present connections.
    closing: Mutex<CancellationToken>,
}

/// Runs the proxy until it has retired.
pub(crate) async fn run(
    control: std::os::unix::net::UnixListener,
    dashboard_socket: PathBuf,
) -> io::Result<()> {
    let control = UnixListener::from_std(control)?;
    let proxy = Arc::new(Proxy {
        dashboard_socket,
        ..Proxy::default()
    });
    let sweep = async {
        let mut ticks = interval(SWEEP_INTERVAL);
        loop {
            ticks.tick().await;
            proxy.table().pools.values().for_each(|pool| pool.close_idle());
        }
    };
    tokio::select! {
        result = tokio::spawn(server::run(Arc::clone(&proxy))) => result?,
        () = proxy.serve_daemons(&control) => Ok(()),
        () = sweep => Ok(()),
    }
}

impl Proxy {
    pub(crate) fn table(&self) -> Arc<Table> {
        Arc::clone(&lock(&self.table))
    }

    /// Returns a token that is cancelled when a connection that begins now should be closed.
    pub(crate) fn closing(&self) -> CancellationToken {
        lock(&self.closing).child_token()
    }

    async fn serve_daemons(&self, control: &UnixListener) {
        loop {
            let Ok((stream, _)) = control.accept().await else {
                tokio::time::sleep(server::ACCEPT_PAUSE).await;
                continue;
            };
            // An error means that the daemon has gone.
            drop(self.serve_daemon(Channel::new(stream)).await);
        }
    }

    async fn serve_daemon(&self, mut channel: Channel) -> io::Result<()> {
        let starved = Arc::clone(&self.table().starved);
        loop {
            let command: Command = channel.receive().await?;
            let wants_notice = command.notices;
            channel.send(&self.apply(command)).await?;
            tokio::select! {
                _ = channel.readable() => {}
                () = starved.notified(), if wants_notice => channel.send_notice().await?,
            }
        }
    }

    fn apply(&self, command: Command) -> Status {
        let has_config = command.config.is_some();
        if has_config || command.services.is_some() {
            let old = self.table();
            let config = command.config.unwrap_or_else(|| Arc::clone(&old.config));
            let new = Arc::new(Table::build(
                &old,
                config,
                command.services.unwrap_or_else(|| old.services.clone()),
            ));
            *lock(&self.table) = Arc::clone(&new);
            let removed = old.pools.iter().filter(|(key, _)| !new.pools.contains_key(key));
            removed.for_each(|(_, pool)| pool.close(new.successor(&old, pool)));
        }
        if has_config {
            self.configured.cancel();
        }
        if command.retire {
            self.retiring.cancel();
            lock(&self.closing).cancel();
        } else if command.close_connections {
            std::mem::take(&mut *lock(&self.closing)).cancel();
        }
        let table = self.table();
        let mut problems: Vec<_> = table.pools.values().filter_map(|pool| pool.problem()).collect();
        problems.sort();
        let (unreachable_services, problems) = problems.into_iter().unzip();
        let mut waiting = BTreeSet::new();
        let mut request_micros = BTreeMap::new();
        for ((service, ..), pool) in &table.pools {
            waiting.extend((pool.held() > 0).then(|| service.clone()));
            *request_micros.entry(service.clone()).or_default() += pool.requests.total_micros();
        }
        Status {
            is_serving: self.configured.is_cancelled(),
            waiting,
            open_requests: table
                .pools
                .values()
                .map(|pool| u64::from(pool.requests.count()))
                .sum(),
            request_micros,
            closed: table
                .config
                .closed
                .iter()
                .map(|(name, stack)| (name.clone(), stack.maintenance.since))
                .collect(),
            responses: metrics::responses(&table),
            problems,
            unreachable_services,
            canaries: table
                .pools
                .values()
                .filter_map(|pool| pool.canary_count())
                .collect(),
            metrics: if command.metrics {
                metrics::render(&table, &self.access_log)
            } else {
                String::new()
            },
        }
    }
}
