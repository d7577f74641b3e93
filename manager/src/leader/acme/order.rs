//! Obtains one certificate with the HTTP-01 challenge, which every node's proxy can answer, or with DNS-01.

use super::{
    account,
    dns::{self, TxtRecord},
    inspect::{from_unix, inspect},
    transport::Unavailable,
};
use crate::driver::{DriverHandle, WriteError};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, Identifier,
    NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use shoal_core::{
    error_chain,
    model::{AcmeOrder, HostCertificate, RoutingSettings, SecretText},
    request::{Request, RoutingChange},
    routing::certificates::OrderReport,
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};
use tower::BoxError;

/// The time for a new route and a new account to reach all proxies, which may have to start first.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

/// Covers both rounds of polling, two runs of a hook and the longest delay for DNS.
const JOB_TIMEOUT: Duration = Duration::from_secs(3000);

/// The pause after a result that could not be stored. The order would otherwise be repeated at once.
const UNRECORDED_PAUSE: Duration = Duration::from_secs(60);

pub(super) struct Issuer {
    handle: DriverHandle,
    /// Held while the account is read or created, so that concurrent orders share one.
    account: Mutex<()>,
}

/// The work for one host, with the settings at its start.
struct Job<'a> {
    issuer: &'a Issuer,
    host: &'a str,
    settings: RoutingSettings,
    /// The stored state, if it belongs to the same server.
    stored: Option<Arc<HostCertificate>>,
}

/// The reason why an order can never succeed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Invalid(&'static str);

impl Issuer {
    pub(super) fn new(handle: DriverHandle) -> Self {
        Self {
            handle,
            account: Mutex::default(),
        }
    }

    /// Orders a certificate if one is due, and otherwise asks when it will be. Returns the host, and when the server
    /// wants to be asked again.
    pub(super) async fn run(&self, host: String, is_due: bool) -> (String, Option<Duration>) {
        let settings = self
            .handle
            .view()
            .cluster()
            .map(|it| it.spec.routing.clone())
            .unwrap_or_default();
        let stored = self
            .handle
            .view()
            .certificate(&host)
            .filter(|it| it.directory == settings.acme)
            .cloned();
        let job = Job {
            issuer: self,
            host: &host,
            settings,
            stored,
        };
        let (report, pause) = if is_due {
            (Some(Box::pin(job.attempt()).await), None)
        } else {
            Box::pin(job.advice())
                .await
                .map_or((None, None), |(report, pause)| (report, Some(pause)))
        };
        if let Some(report) = report
            && let Err(error) = job.record(report).await
        {
            tracing::warn!(host, %error, "cannot store the result of an order");
            sleep(UNRECORDED_PAUSE).await;
        }
        (host, pause)
    }

    pub(super) async fn propose(&self, change: RoutingChange) -> Result<(), WriteError> {
        self.handle
            .propose_unattended(Request::ChangeRouting(change), None)
            .await
            .map(drop)
    }
}

impl Job<'_> {
    async fn attempt(&self) -> OrderReport {
        let mut was_resumed = false;
        let error = match timeout(JOB_TIMEOUT, self.obtain(&mut was_resumed)).await {
            Ok(Ok(report)) => return report,
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        let retry_after = error
            .downcast_ref()
            .and_then(unavailable)
            .and_then(|it| it.retry_after);
        let (text, may_succeed) = match error.downcast_ref() {
            Some(it @ Error::Api(problem)) => (
                problem.detail.clone().unwrap_or_else(|| problem.to_string()),
                account::is_any(it, &["badNonce", "rateLimited", "orderNotReady"]),
            ),
            Some(Error::Timeout(_)) => (
                "the server has not completed the order, so the next attempt places a new one".to_owned(),
                false,
            ),
            _ => (error_chain(&*error), !error.is::<Invalid>()),
        };
        tracing::warn!(host = self.host, error = text, "cannot obtain a certificate");
        // An order that fails twice may be stuck for good, unless the server asks for patience.
        OrderReport::Failed {
            error: text,
            resumable: may_succeed && (!was_resumed || retry_after.is_some()),
            retry_after,
        }
    }

    /// Returns the stored order, unless it has expired or belongs to a replaced account.
    async fn resume(&self, account: &Account) -> Result<Option<(Order, KeyPair)>, BoxError> {
        let Some(stored) = self.stored.as_ref().and_then(|it| it.order.as_ref()) else {
            return Ok(None);
        };
        let mut order = match account.order(stored.url.clone()).await {
            Err(error)
                if unavailable(&error).map_or(matches!(error, Error::Api(_)), |it| {
                    it.status == http::StatusCode::NOT_FOUND
                }) =>
            {
                return Ok(None);
            }
            order => order?,
        };
        Ok((order.state().status != OrderStatus::Invalid)
            .then_some((order, KeyPair::from_pem(&stored.key.0)?)))
    }

    async fn obtain(&self, was_resumed: &mut bool) -> Result<OrderReport, BoxError> {
        let account = self.account(true).await?;
        *was_resumed = true;
        let resumed = self.resume(&account).await?;
        *was_resumed = resumed.is_some();
        let (mut order, key) = match resumed {
            Some(resumed) => resumed,
            None => self.place(&account).await?,
        };
        if order.state().status == OrderStatus::Pending {
            let mut record = None;
            let result = self.validate(&mut order, &mut record).await;
            if let Some(record) = record
                && let Err(error) = record.set(&self.issuer.handle, false).await
            {
                tracing::warn!(host = self.host, %error, "cannot remove the record of a challenge");
            }
            result?;
        }
        match order.state().status {
            OrderStatus::Invalid => return Err(explain(&account, &order).await),
            OrderStatus::Ready => {
                let mut params = CertificateParams::new([self.host.to_owned()])?;
                params.distinguished_name = DistinguishedName::new();
                order.finalize_csr(params.serialize_request(&key)?.der()).await?;
            }
            OrderStatus::Pending | OrderStatus::Processing | OrderStatus::Valid => {}
        }
        let pem = format!(
            "{}\n{}",
            order.poll_certificate(&POLLING).await?,
            key.serialize_pem()
        );
        Ok(OrderReport::Issued(inspect(pem, self.host).map_err(Invalid)?))
    }

    async fn place(&self, account: &Account) -> Result<(Order, KeyPair), BoxError> {
        let names = [Identifier::Dns(self.host.to_owned())];
        // Naming the certificate that is replaced exempts an order from rate limits, if the server accepts that.
        let renewal = match self.current() {
            Some(current) => match account.new_order(&NewOrder::new(&names).replaces(current)).await {
                Err(error) if unavailable(&error).is_some_and(|it| it.retry_after.is_some()) => {
                    return Err(error.into());
                }
                order => order.ok(),
            },
            None => None,
        };
        let order = match renewal {
            Some(order) => order,
            None => account.new_order(&NewOrder::new(&names)).await?,
        };
        let key = KeyPair::generate()?;
        self.record(OrderReport::Placed(AcmeOrder {
            url: order.url().to_owned(),
            key: SecretText(key.serialize_pem()),
        }))
        .await?;
        Ok((order, key))
    }

    /// Asks for the server's renewal window (ARI). Returns a time in it, unless the planned one is.
    async fn advice(&self) -> Option<(Option<OrderReport>, Duration)> {
        let account = self.account(false).await.ok()?;
        let (info, pause) = account.renewal_info(&self.current()?).await.ok()?;
        let window = info.suggested_window;
        let start = window.start.unix_timestamp();
        let end = window.end.unix_timestamp();
        let is_within = (from_unix(start)..=from_unix(end)).contains(&self.stored.as_ref()?.next_attempt);
        Some((
            (start < end && !is_within)
                .then(|| OrderReport::Advised(from_unix(rand::random_range(start..end)))),
            pause,
        ))
    }

    fn current(&self) -> Option<CertificateIdentifier<'static>> {
        let leaf =
            CertificateDer::from_pem_slice(self.stored.as_ref()?.issued.as_ref()?.pem.0.as_bytes()).ok()?;
        Some(CertificateIdentifier::try_from(&leaf).ok()?.into_owned())
    }

    /// Returns the cluster's account, after creating it or changing its contact if necessary.
    async fn account(&self, verifies: bool) -> Result<Account, BoxError> {
        let _guard = self.issuer.account.lock().await;
        let view = self.issuer.handle.view();
        let (account, record) = Box::pin(account::open(&view, &self.settings, verifies)).await?;
        if view
            .cluster()
            .is_some_and(|it| it.status.acme_account.as_ref() != Some(&record))
        {
            self.issuer
                .propose(RoutingChange::SetAccount(Some(record)))
                .await?;
        }
        Ok(account)
    }

    /// Has the server check the challenge, and waits until the order is ready or invalid. `added` receives the DNS record.
    async fn validate<'a>(
        &'a self,
        order: &mut Order,
        added: &mut Option<TxtRecord<'a>>,
    ) -> Result<(), BoxError> {
        let options = &self.settings.options;
        let host = self.host;
        let zone = options.zone_of(host);
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let mut challenge = match zone {
                Some(_) => authorization
                    .challenge(ChallengeType::Dns01)
                    .ok_or(Invalid("the server offers no DNS-01 challenge")),
                None => authorization
                    .challenge(ChallengeType::Http01)
                    .ok_or(Invalid("the server offers no HTTP-01 challenge")),
            }?;
            if let Some(zone) = zone {
                let record = TxtRecord {
                    options,
                    zone,
                    host,
                    value: challenge.key_authorization().dns_value(),
                };
                record.set(&self.issuer.handle, true).await?;
                *added = Some(record);
            }
            if challenge.status == ChallengeStatus::Pending {
                sleep(zone.map_or(PROPAGATION_DELAY, |_| {
                    options.dns_delay.unwrap_or(dns::DEFAULT_DELAY)
                }))
                .await;
                challenge.set_ready().await?;
            }
        }
        Ok(order.poll_ready(&POLLING).await.map(drop)?)
    }

    async fn record(&self, report: OrderReport) -> Result<(), WriteError> {
        let host = self.host.to_owned();
        let directory = self.settings.acme.clone();
        self.issuer
            .propose(RoutingChange::Order {
                host,
                directory,
                report,
            })
            .await
    }
}

fn unavailable(error: &Error) -> Option<&Unavailable> {
    match error {
        Error::Other(cause) => cause.downcast_ref(),
        _ => None,
    }
}

/// Returns the reason why an order is invalid. Let's Encrypt states it only in the challenge.
async fn explain(account: &Account, order: &Order) -> BoxError {
    let problem = async {
        let mut order = account.order(order.url().to_owned()).await.ok()?;
        let mut authorizations = order.authorizations();
        authorizations
            .next()
            .await?
            .ok()?
            .challenges
            .iter()
            .find_map(|challenge| challenge.error.clone())
    };
    problem.await.map_or_else(
        || Invalid("the order is invalid or has expired").into(),
        |it| Error::Api(it).into(),
    )
}
