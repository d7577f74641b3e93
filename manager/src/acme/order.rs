//! Obtains one certificate with the HTTP-01 challenge, which every node's proxy can answer.

use super::{
    inspect::{from_unix, inspect},
    transport::Transport,
};
use crate::{
    backup::blocking,
    driver::{DriverHandle, WriteError},
};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, Identifier,
    NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use shoal_core::{
    certificates::OrderReport,
    error_chain,
    model::{AcmeAccount, AcmeOrder, HostCertificate, RoutingSettings, SecretText},
    request::{Request, RoutingChange},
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
const JOB_TIMEOUT: Duration = Duration::from_secs(300);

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

    /// Orders a certificate if one is due, and otherwise asks when it will be. Returns the host.
    pub(super) async fn run(&self, host: String, is_due: bool) -> String {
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
        let report = match is_due {
            true => match timeout(JOB_TIMEOUT, Box::pin(job.obtain()))
                .await
                .unwrap_or_else(|it| Err(it.into()))
            {
                Ok(report) => Some(report),
                Err(error) => Some(self.failure(&host, error).await),
            },
            false => Box::pin(job.advice()).await,
        };
        if let Some(report) = report
            && let Err(error) = job.record(report).await
        {
            tracing::warn!(host, %error, "cannot store the result of an order");
            sleep(UNRECORDED_PAUSE).await;
        }
        host
    }

    pub(super) async fn propose(&self, change: RoutingChange) -> Result<(), WriteError> {
        self.handle
            .propose(Request::ChangeRouting(change), None)
            .await
            .map(drop)
    }

    async fn failure(&self, host: &str, error: BoxError) -> OrderReport {
        let (error, resumable) = match error.downcast_ref() {
            Some(Error::Api(problem)) => {
                let is = |kind| problem.r#type.as_ref().is_some_and(|it| it.ends_with(kind));
                if is(":accountDoesNotExist") {
                    drop(self.propose(RoutingChange::SetAccount(None)).await);
                }
                let is_temporary = is(":badNonce") || is(":rateLimited") || problem.status == Some(503);
                (
                    problem.detail.clone().unwrap_or_else(|| problem.to_string()),
                    is_temporary,
                )
            }
            _ => (error_chain(&*error), !error.is::<Invalid>()),
        };
        tracing::warn!(host, error, "cannot obtain a certificate");
        OrderReport::Failed { error, resumable }
    }
}

impl Job<'_> {
    async fn obtain(&self) -> Result<OrderReport, BoxError> {
        let account = self.account().await?;
        let (mut order, key) = match self.stored.as_ref().and_then(|it| it.order.as_ref()) {
            Some(stored) => (
                account.order(stored.url.clone()).await?,
                KeyPair::from_pem(&stored.key.0)?,
            ),
            None => self.place(&account).await?,
        };
        if order.state().status == OrderStatus::Pending {
            validate(&mut order).await?;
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
            Some(current) => account
                .new_order(&NewOrder::new(&names).replaces(current))
                .await
                .ok(),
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
    async fn advice(&self) -> Option<OrderReport> {
        let current = self.current()?;
        let window = self
            .account()
            .await
            .ok()?
            .renewal_info(&current)
            .await
            .ok()?
            .0
            .suggested_window;
        let (start, end) = (window.start.unix_timestamp(), window.end.unix_timestamp());
        let is_within = (from_unix(start)..=from_unix(end)).contains(&self.stored.as_ref()?.next_attempt);
        (start < end && !is_within).then(|| OrderReport::Advised(from_unix(rand::random_range(start..end))))
    }

    fn current(&self) -> Option<CertificateIdentifier<'static>> {
        let leaf =
            CertificateDer::from_pem_slice(self.stored.as_ref()?.issued.as_ref()?.pem.0.as_bytes()).ok()?;
        Some(CertificateIdentifier::try_from(&leaf).ok()?.into_owned())
    }

    /// Returns the cluster's account, after creating it or changing its contact if necessary.
    async fn account(&self) -> Result<Account, BoxError> {
        let _guard = self.issuer.account.lock().await;
        let RoutingSettings {
            acme: directory,
            acme_root,
            acme_email: email,
            ..
        } = self.settings.clone();
        let builder =
            Account::builder_with_http(Box::new(blocking(move || Transport::new(&acme_root)).await?));
        let address = format!("mailto:{email}");
        let contact = if email.is_empty() {
            vec![]
        } else {
            vec![address.as_str()]
        };
        let stored = self
            .issuer
            .handle
            .view()
            .cluster()
            .and_then(|it| it.status.acme_account.clone());
        let (account, key) = match stored.filter(|it| it.directory == directory) {
            Some(stored) => {
                let account = builder
                    .from_parts(stored.url, hex::decode(&stored.key.0)?.into(), stored.directory)
                    .await?;
                if stored.email == email {
                    return Ok(account);
                }
                account.update_contacts(&contact).await?;
                (account, stored.key)
            }
            None => {
                let new = NewAccount {
                    contact: &contact,
                    terms_of_service_agreed: true,
                    only_return_existing: false,
                };
                let (account, credentials) = builder.create(&new, directory.clone(), None).await?;
                (
                    account,
                    SecretText(hex::encode(credentials.private_key().secret_pkcs8_der())),
                )
            }
        };
        let (url, thumbprint) = (account.id().to_owned(), account.key_thumbprint().to_owned());
        self.issuer
            .propose(RoutingChange::SetAccount(Some(AcmeAccount {
                directory,
                email,
                url,
                key,
                thumbprint,
            })))
            .await?;
        Ok(account)
    }

    async fn record(&self, report: OrderReport) -> Result<(), WriteError> {
        let (host, directory) = (self.host.to_owned(), self.settings.acme.clone());
        self.issuer
            .propose(RoutingChange::Order {
                host,
                directory,
                report,
            })
            .await
    }
}

/// Asks the server to fetch the challenges, and waits until the order is ready or invalid.
async fn validate(order: &mut Order) -> Result<(), BoxError> {
    sleep(PROPAGATION_DELAY).await;
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let mut challenge = authorization
                .challenge(ChallengeType::Http01)
                .ok_or(Invalid("the server offers no HTTP-01 challenge"))?;
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
    }
    Ok(order.poll_ready(&POLLING).await.map(drop)?)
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
