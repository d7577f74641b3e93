//! Receives the proxy's settings and credentials from a manager, and sends its reports, while a proxy is needed.

use crate::network::RoutedServices;
use crate::session::Contact;
use crate::session::dial::{Backoff, Dial};
use crate::session::membership::Membership;
use shoal_api::v1::{self, proxy_config_change::Change, routing_client::RoutingClient};
use shoal_core::{error_chain, routing::routes::ProxyConfig};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tonic::{Status, transport::Channel};

/// The managers' decision about this node's proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum ProxyRole {
    /// No manager has answered yet. A proxy that runs keeps its configuration.
    #[default]
    Unknown,
    Disabled,
    Serving(Arc<ProxyConfig>),
}

pub(super) struct ManagerLink {
    pub(super) dial: Arc<dyn Dial>,
    pub(super) role: watch::Sender<ProxyRole>,
    pub(super) reports: watch::Receiver<v1::ProxyReport>,
}

impl ProxyRole {
    pub(super) fn needs_proxy(&self, services: &RoutedServices) -> bool {
        match self {
            Self::Unknown => !services.is_empty(),
            Self::Disabled => false,
            Self::Serving(config) => config.serves_dashboard || !services.is_empty(),
        }
    }
}

impl ManagerLink {
    pub(super) async fn run(
        self,
        mut services: watch::Receiver<RoutedServices>,
        mut contact: watch::Receiver<Contact>,
        mut membership: watch::Receiver<Membership>,
    ) {
        while wait_for_demand(true, &mut services, &mut membership)
            .await
            .is_ok()
        {
            let has_session = matches!(*contact.borrow_and_update(), Contact::Manager(_));
            tokio::select! {
                _ = wait_for_demand(false, &mut services, &mut membership) => {
                    self.role.send_replace(ProxyRole::Unknown);
                }
                // The session is the first to notice a manager that has lost power.
                Ok(()) = contact.changed() => {}
                () = self.stay_connected(), if has_session => {}
            }
        }
    }

    async fn stay_connected(&self) {
        let mut backoff = Backoff::default();
        loop {
            if let Err(status) = self.exchange(&mut backoff).await {
                tracing::debug!(
                    reason = status.message(),
                    "cannot follow the configuration of routes"
                );
            }
            let delay = backoff.next(&mut rand::rng());
            tokio::time::sleep(delay).await;
        }
    }

    async fn exchange(&self, backoff: &mut Backoff) -> Result<(), Status> {
        let connection = self
            .dial
            .dial()
            .await
            .map_err(|error| Status::unavailable(error_chain(&error)))?;
        let client = RoutingClient::new(connection.channel);
        tokio::select! {
            result = self.follow(client.clone(), backoff) => result,
            result = self.report(client) => result,
        }
    }

    async fn follow(&self, mut client: RoutingClient<Channel>, backoff: &mut Backoff) -> Result<(), Status> {
        let mut changes = client
            .follow_proxy_config(v1::FollowProxyConfigRequest {})
            .await?
            .into_inner();
        let mut credentials = BTreeMap::new();
        while let Some(message) = changes.message().await? {
            match message.change {
                Some(Change::Credential(v1::ProxyCredential { key, value })) => match value {
                    Some(value) => drop(credentials.insert(key, value.into())),
                    None => drop(credentials.remove(&key)),
                },
                Some(Change::Settings(v1::ProxySettings {
                    settings,
                    thumbprint,
                    dashboard_host,
                    serves_dashboard,
                    omits_routes,
                    ordering,
                    closed,
                    stopped,
                })) => {
                    let closed = closed
                        .into_iter()
                        .map(|(name, stack)| Ok((name, stack.try_into()?)));
                    let closed = closed.collect::<Result<_, shoal_api::convert::Malformed>>()?;
                    let serving = |settings| {
                        ProxyRole::Serving(Arc::new(ProxyConfig {
                            settings,
                            thumbprint,
                            credentials: credentials.clone(),
                            ordering: ordering.map(|it| it.values),
                            dashboard_host,
                            serves_dashboard,
                            omits_routes,
                            closed,
                            stopped: stopped.iter().filter_map(|id| id.parse().ok()).collect(),
                        }))
                    };
                    self.role.send_replace(
                        settings
                            .map(TryInto::try_into)
                            .transpose()?
                            .map_or(ProxyRole::Disabled, serving),
                    );
                    backoff.reset();
                }
                None => {}
            }
        }
        Ok(())
    }

    async fn report(&self, mut client: RoutingClient<Channel>) -> Result<(), Status> {
        let mut reports = self.reports.clone();
        while reports.changed().await.is_ok() {
            let report = reports.borrow_and_update().clone();
            client.report_proxy(report).await?;
        }
        Ok(())
    }
}

/// Waits until there are routes or a dashboard to serve, or, if `expected` is false, until there are none.
async fn wait_for_demand(
    expected: bool,
    services: &mut watch::Receiver<RoutedServices>,
    membership: &mut watch::Receiver<Membership>,
) -> Result<(), watch::error::RecvError> {
    while (!services.borrow().is_empty() || membership.borrow().serves_dashboard()) != expected {
        tokio::select! {
            changed = services.changed() => changed?,
            Ok(()) = membership.changed() => {}
        }
    }
    Ok(())
}
