//! A receiver of alerts on the test's own switch.

use crate::{Lan, lan::GATEWAY, until};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

const PORT: u16 = 9099;

/// The promised time from a fault to its alert.
const ALERT_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Default)]
pub struct Webhook(Arc<Mutex<Vec<Value>>>);

impl Webhook {
    pub fn start(lan: &Lan) -> Result<Self> {
        let webhook = Self::default();
        let messages = Arc::clone(&webhook.0);
        lan.net.listen(&format!("{GATEWAY}:{PORT}"), move |stream| {
            let message = receive_http(&stream).and_then(|body| Ok(serde_json::from_str(&body)?));
            messages
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .extend(message.ok());
        })?;
        Ok(webhook)
    }

    pub fn url(&self) -> String {
        format!("http://{GATEWAY}:{PORT}/")
    }

    /// Returns every problem that has been sent, with its cause.
    pub fn problems(&self) -> Vec<Value> {
        self.messages()
            .iter()
            .filter_map(|it| it["problems"].as_array())
            .flatten()
            .cloned()
            .collect()
    }

    /// Waits until the last message about the problem with this id has reported it, or its end.
    pub fn wait(&self, id: &str, is_open: bool) -> Result<()> {
        until(
            &format!("the alert {id:?} to be open: {is_open}"),
            ALERT_TIMEOUT,
            || {
                let messages = self.messages();
                let last = |key: &str| messages.iter().rposition(|it| it[key].to_string().contains(id));
                ensure!(
                    (last("problems") > last("resolved")) == is_open,
                    "{}",
                    Value::from(self.problems())
                );
                Ok(())
            },
        )
    }

    fn messages(&self) -> Vec<Value> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Accepts one HTTP request and returns its body.
pub fn receive_http(mut stream: &TcpStream) -> Result<String> {
    let mut reader = BufReader::new(stream);
    let head = Vec::from_iter(
        (&mut reader)
            .lines()
            .map_while(Result::ok)
            .take_while(|it| !it.is_empty()),
    );
    let length = head
        .iter()
        .find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    let body = std::io::read_to_string(reader.take(length.unwrap_or(0)))?;
    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
    Ok(body)
}
