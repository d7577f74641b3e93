//! Opens the cluster's ACME account, and replaces one that the server has deactivated or forgotten.

use super::{secret_text, transport::Transport};
use crate::leader::backup::blocking;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use instant_acme::{Account, AccountBuilder, Error, ExternalAccountKey, NewAccount};
use shoal_core::{
    model::{AcmeAccount, RoutingOptions, RoutingSettings, SecretText},
    store::StoreView,
};
use tower::BoxError;

/// Returns the account and the record to store. With `verifies`, the server is asked whether it still accepts the account.
///
/// A contact that the server rejects is left out, so that renewals go on. The record then differs from the settings.
pub(super) async fn open(
    view: &StoreView,
    settings: &RoutingSettings,
    verifies: bool,
) -> Result<(Account, AcmeAccount), BoxError> {
    let stored = view.cluster().and_then(|it| it.status.acme_account.clone());
    if let Some(mut stored) = stored.filter(|it| it.directory == settings.acme) {
        let key = hex::decode(&stored.key.0)?.into();
        let account = builder(settings)
            .await?
            .from_parts(stored.url.clone(), key, stored.directory.clone())
            .await?;
        if !verifies && stored.email == settings.acme_email {
            return Ok((account, stored));
        }
        match account
            .update_contacts(contact(&settings.acme_email).as_deref().as_slice())
            .await
        {
            Err(error)
                if is_any(
                    &error,
                    &["accountDoesNotExist", "unauthorized", "userActionRequired"],
                ) =>
            {
                tracing::warn!(%error, "the ACME server refuses the account; registering a new one");
            }
            result => {
                if result.is_ok() {
                    stored.email.clone_from(&settings.acme_email);
                }
                return Ok((account, stored));
            }
        }
    }
    match register(view, settings, &settings.acme_email).await {
        Err(error)
            if error
                .downcast_ref()
                .is_some_and(|it| is_any(it, &["invalidContact", "unsupportedContact", "invalidEmail"])) =>
        {
            register(view, settings, "").await.or(Err(error))
        }
        result => result,
    }
}

/// Returns whether the server has reported one of these problems of RFC 8555.
pub(super) fn is_any(error: &Error, kinds: &[&str]) -> bool {
    let is_listed = |urn: &String| urn.rsplit(':').next().is_some_and(|kind| kinds.contains(&kind));
    matches!(error, Error::Api(problem) if problem.r#type.as_ref().is_some_and(is_listed))
}

/// Returns the external account binding, if the settings have one.
pub(super) fn binding(
    view: &StoreView,
    options: &RoutingOptions,
) -> Result<Option<ExternalAccountKey>, BoxError> {
    if options.eab_key.is_empty() {
        return Ok(None);
    }
    let text = secret_text(view, &options.eab_key)?
        .replace('+', "-")
        .replace('/', "_");
    let key = URL_SAFE_NO_PAD
        .decode(text.trim_end_matches('='))
        .or(Err(format!(
            "expected a key in base64 in the secret {:?}",
            options.eab_key
        )))?;
    Ok(Some(ExternalAccountKey::new(options.eab_id.clone(), &key)))
}

async fn register(
    view: &StoreView,
    settings: &RoutingSettings,
    email: &str,
) -> Result<(Account, AcmeAccount), BoxError> {
    let contact = contact(email);
    let binding = binding(view, &settings.options)?;
    let contact = contact.as_deref();
    let new = NewAccount {
        contact: contact.as_slice(),
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let (account, credentials) = builder(settings)
        .await?
        .create(&new, settings.acme.clone(), binding.as_ref())
        .await?;
    let record = AcmeAccount {
        directory: settings.acme.clone(),
        email: email.to_owned(),
        url: account.id().to_owned(),
        key: SecretText(hex::encode(credentials.private_key().secret_pkcs8_der())),
        thumbprint: account.key_thumbprint().to_owned(),
    };
    Ok((account, record))
}

async fn builder(settings: &RoutingSettings) -> Result<AccountBuilder, BoxError> {
    let roots = settings.acme_root.clone();
    Ok(Account::builder_with_http(Box::new(
        blocking(move || Transport::new(&roots)).await?,
    )))
}

fn contact(email: &str) -> Option<String> {
    (!email.is_empty()).then(|| format!("mailto:{email}"))
}
