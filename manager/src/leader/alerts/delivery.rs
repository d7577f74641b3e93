//! Delivers one message to a webhook or a mail server. No error quotes the URL, which is a secret.

use super::Message;
use lettre::{
    AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor, address::Envelope, message::header::ContentType,
};
use reqwest::{Url, header::CONTENT_TYPE, redirect::Policy};
use shoal_core::{
    error_chain,
    model::{AlertFormat, AlertSpec, reason_texts::PARTLY_DELIVERED},
};
use std::time::Duration;
use tokio::{task::spawn_blocking, time::timeout};
use tower::BoxError;

/// Shorter than a client waits for `AddAlert`.
const SEND_TIMEOUT: Duration = Duration::from_secs(8);

/// A mail server may filter a message before it accepts it. Giving up meanwhile would send the message twice.
const MAIL_TIMEOUT: Duration = Duration::from_secs(60);

/// Some recipients have received a mail, so it must not be repeated.
#[derive(Debug, thiserror::Error)]
#[error("{PARTLY_DELIVERED} {0}")]
struct PartlyDelivered(String);

/// A delivery that has not reached every recipient.
#[derive(Debug, Default)]
pub(super) struct DeliveryFailure {
    pub(super) error: String,
    /// Whether it has reached some.
    pub(super) is_partial: bool,
}

/// Maximum number of characters of an error, which may quote a mail server and is replicated.
const MAX_ERROR_CHARS: usize = 500;

/// Sends a message while a client waits.
pub(crate) async fn send(spec: &AlertSpec, message: &Message) -> Result<(), String> {
    send_within(SEND_TIMEOUT, spec, message)
        .await
        .map_err(|failure| failure.error)
}

pub(super) async fn send_patiently(spec: &AlertSpec, message: &Message) -> Result<(), DeliveryFailure> {
    send_within(
        if spec.format == AlertFormat::Mail {
            MAIL_TIMEOUT
        } else {
            SEND_TIMEOUT
        },
        spec,
        message,
    )
    .await
}

async fn send_within(limit: Duration, spec: &AlertSpec, message: &Message) -> Result<(), DeliveryFailure> {
    match timeout(limit, deliver(spec, message)).await {
        Ok(result) => result.map_err(|error| DeliveryFailure {
            error: format!("{:.MAX_ERROR_CHARS$}", error_chain(&*error)),
            is_partial: error.is::<PartlyDelivered>(),
        }),
        Err(_elapsed) => Err(DeliveryFailure {
            error: format!("the receiver did not respond within {limit:?}"),
            is_partial: false,
        }),
    }
}

async fn deliver(spec: &AlertSpec, message: &Message) -> Result<(), BoxError> {
    let url = Url::parse(&spec.url.0)?;
    let body = match spec.format {
        AlertFormat::Json => Some(("application/json", message.json().to_string())),
        AlertFormat::Slack => Some(("application/json", message.slack().to_string())),
        AlertFormat::Discord => Some(("application/json", message.discord().to_string())),
        AlertFormat::Teams => Some(("application/json", message.teams().to_string())),
        AlertFormat::Ntfy => Some(("text/plain; charset=utf-8", message.text())),
        AlertFormat::Heartbeat => None,
        AlertFormat::Mail => return Box::pin(mail(url, spec, message)).await,
    };
    // A redirect would turn the POST into a GET, whose success would hide that the message was lost.
    let client = spawn_blocking(|| crate::http_client::builder(""))
        .await??
        .redirect(Policy::none())
        .user_agent("shoal")
        .build()?;
    let request = match body {
        Some((kind, body)) => client.post(url).header(CONTENT_TYPE, kind).body(body),
        None => client.get(url),
    };
    let status = request
        .send()
        .await
        .map_err(reqwest::Error::without_url)?
        .status();
    if status.is_success() {
        Ok(())
    } else {
        Err(format!("the receiver responded with {status}").into())
    }
}

async fn mail(mut url: Url, spec: &AlertSpec, message: &Message) -> Result<(), BoxError> {
    let mailbox = |text: &String| {
        text.parse()
            .or(Err(format!("expected a mail address, found {text:?}")))
    };
    let mut mail = lettre::Message::builder()
        .from(mailbox(&spec.mail_from)?)
        .subject(message.title())
        .message_id(None);
    for recipient in &spec.mail_to {
        mail = mail.to(mailbox(recipient)?);
    }
    // A password never travels in plain text.
    if url.scheme() == "smtp" && url.password().is_some() {
        url.set_query(Some("tls=required"));
    }
    let mail = mail.header(ContentType::TEXT_PLAIN).body(message.text())?;
    let sender = mail.envelope().from();
    let recipients = mail.envelope().to();
    // The path is the name in EHLO. Many servers refuse a host name without a domain.
    if let Some(sender) = sender
        && url.path().len() <= 1
    {
        url.set_path(sender.domain());
    }
    let server = spawn_blocking(move || AsyncSmtpTransport::<Tokio1Executor>::from_url(url.as_str()))
        .await??
        .build::<Tokio1Executor>();
    let error = match server.send_raw(mail.envelope(), &mail.formatted()).await {
        Err(error) if recipients.len() > 1 && error.status().is_some() => error,
        result => return Ok(result.map(drop)?),
    };
    // One deleted mailbox must not keep an alert from the others.
    let mut refused = Vec::new();
    for recipient in recipients {
        let envelope = Envelope::new(sender.cloned(), vec![recipient.clone()])?;
        refused.extend(
            server
                .send_raw(&envelope, &mail.formatted())
                .await
                .err()
                .map(|it| format!("{recipient}: {it}")),
        );
    }
    match refused.len() {
        0 => Ok(()),
        all if all == recipients.len() => Err(error.into()),
        _ => Err(PartlyDelivered(refused.join("; ")).into()),
    }
}
