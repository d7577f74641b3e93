//! Delivers one message to a webhook or a mail server. No error quotes the URL, which is a secret.

use super::Message;
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor, message::header::ContentType};
use reqwest::{Url, header::CONTENT_TYPE, redirect::Policy};
use shoal_core::{
    error_chain,
    model::{AlertFormat, AlertSpec},
};
use std::time::Duration;
use tokio::{task::spawn_blocking, time::timeout};
use tower::BoxError;

/// Shorter than a client waits for `AddAlert`.
const SEND_TIMEOUT: Duration = Duration::from_secs(8);

/// Maximum number of characters of an error, which may quote a mail server and is replicated.
const MAX_ERROR_CHARS: usize = 500;

pub(crate) async fn send(spec: &AlertSpec, message: &Message) -> Result<(), String> {
    match timeout(SEND_TIMEOUT, deliver(spec, message)).await {
        Ok(result) => result.map_err(|error| format!("{:.MAX_ERROR_CHARS$}", error_chain(&*error))),
        Err(_elapsed) => Err(format!("the receiver did not respond within {SEND_TIMEOUT:?}")),
    }
}

async fn deliver(spec: &AlertSpec, message: &Message) -> Result<(), BoxError> {
    let url = Url::parse(&spec.url.0)?;
    let body = match spec.format {
        AlertFormat::Json => Some(("application/json", message.json().to_string())),
        AlertFormat::Slack => Some(("application/json", message.slack().to_string())),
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
    match status.is_success() {
        true => Ok(()),
        false => Err(format!("the receiver responded with {status}").into()),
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
    let server =
        spawn_blocking(move || AsyncSmtpTransport::<Tokio1Executor>::from_url(url.as_str())).await??;
    server
        .build::<Tokio1Executor>()
        .send(mail.header(ContentType::TEXT_PLAIN).body(message.text())?)
        .await?;
    Ok(())
}
