//! Streams the proxies' settings and credentials. They are computed once for all nodes, and sent as changes.

use crate::driver::DriverHandle;
use shoal_api::v1::{self, proxy_config_change::Change};
use shoal_core::{
    model::NodeId,
    routing::routes::{ProxyConfig, ProxyConfigs},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::{Instant, sleep},
};
use tonic::Status;

/// The pause after computing the configuration, as a multiple of the time that took. This limits it to 2 % of a core.
const PAUSE_FACTOR: u32 = 50;
const MAX_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct ConfigFeed {
    handle: DriverHandle,
    latest: watch::Sender<Snapshot>,
    subscribed: Notify,
}

#[derive(Debug, Default)]
struct Snapshot {
    index: u64,
    configs: ProxyConfigs,
}

impl ConfigFeed {
    pub(super) fn new(handle: DriverHandle) -> Self {
        Self {
            handle,
            latest: watch::Sender::default(),
            subscribed: Notify::new(),
        }
    }

    /// Keeps the snapshot current while there are streams.
    pub(super) async fn run(&self) {
        let mut applied = self.handle.applied();
        loop {
            let has_new_stream = tokio::select! {
                () = self.subscribed.notified() => true,
                Ok(()) = applied.changed(), if self.latest.receiver_count() > 0 => false,
            };
            let start = Instant::now();
            let view = self.handle.view();
            let configs = ProxyConfigs::of(&view, &self.latest.borrow().configs);
            self.latest.send_if_modified(|latest| {
                latest.index = view.index();
                std::mem::replace(&mut latest.configs, configs) != latest.configs || has_new_stream
            });
            sleep(MAX_PAUSE.min(start.elapsed() * PAUSE_FACTOR)).await;
        }
    }

    /// Sends a node its configuration and every change. A node that runs no proxy, or was removed, gets no secrets.
    pub(super) async fn send(
        &self,
        node: &NodeId,
        output: &mpsc::Sender<Result<v1::ProxyConfigChange, Status>>,
    ) -> Option<()> {
        let mut latest = self.latest.subscribe();
        let index = self.handle.view().index();
        self.subscribed.notify_one();
        let mut sent = None;
        loop {
            let is_current = |snapshot: &Snapshot| snapshot.index >= index;
            let config = latest.wait_for(is_current).await.ok()?.configs.get(node).cloned();
            if sent.as_ref() != Some(&config) {
                let old = sent.replace(config.clone()).flatten().unwrap_or_default();
                for change in changes(&old, config.as_deref()) {
                    output
                        .send(Ok(v1::ProxyConfigChange { change: Some(change) }))
                        .await
                        .ok()?;
                }
            }
            latest.changed().await.ok()?;
        }
    }
}

fn changes(old: &ProxyConfig, new: Option<&ProxyConfig>) -> Vec<Change> {
    let keys: BTreeSet<_> = new
        .into_iter()
        .chain([old])
        .flat_map(|config| config.credentials.keys())
        .collect();
    let credentials = keys.into_iter().filter_map(|key| {
        let value = new.and_then(|config| config.credentials.get(key));
        let change = || {
            Change::Credential(v1::ProxyCredential {
                key: key.clone(),
                value: value.cloned().map(Into::into),
            })
        };
        (value != old.credentials.get(key)).then(change)
    });
    let settings = new.map(|config| v1::ProxySettings {
        settings: Some(config.settings.clone().into()),
        thumbprint: config.thumbprint.clone(),
        dashboard_host: config.dashboard_host.clone(),
        serves_dashboard: config.serves_dashboard,
        omits_routes: config.omits_routes,
        ordering: config.ordering.clone().map(|values| v1::StringList { values }),
        closed: config
            .closed
            .iter()
            .map(|(name, stack)| (name.clone(), stack.clone().into()))
            .collect(),
        stopped: config.stopped.iter().map(ToString::to_string).collect(),
    });
    credentials
        .chain([Change::Settings(settings.unwrap_or_default())])
        .collect()
}
