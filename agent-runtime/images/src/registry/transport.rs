//! Single HTTP exchanges: idle timeouts, bounded bodies and redirect targets.
//!
//! A transfer may take any time as long as data flows. The HTTP clients follow no redirects themselves: the caller decides
//! for each hop which certificates it trusts and which login it sends.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url, header};
use tokio::sync::Notify;

/// Timeout for an ordinary response, and for each chunk of any response body.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for a download to begin. A caching registry may fetch and scan a whole layer first.
pub(super) const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// Idle timeout of an upload. After the last byte, socket buffers drain and the registry moves the layer to
/// its storage.
pub(super) const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// Redirects followed for one request, as in Go.
pub(super) const MAX_REDIRECTS: usize = 10;

/// Sends a request without a large body.
pub(super) async fn send(request: RequestBuilder, timeout: Duration) -> io::Result<Response> {
    send_with_idle_timeout(request, timeout, &Notify::new()).await
}

/// Sends a request whose body signals `activity` whenever it makes progress.
pub(super) async fn send_with_idle_timeout(
    request: RequestBuilder,
    timeout: Duration,
    activity: &Notify,
) -> io::Result<Response> {
    let sent = with_idle_timeout(request.send(), timeout, activity).await?;
    sent.map_err(without_query)
}

/// Returns the next chunk of a response's body, or `None` at its end.
pub(crate) async fn next_chunk(response: &mut Response) -> io::Result<Option<Bytes>> {
    let chunk = tokio::time::timeout(IDLE_TIMEOUT, response.chunk()).await;
    chunk
        .map_err(|_elapsed| timed_out(IDLE_TIMEOUT))?
        .map_err(without_query)
}

/// Reads a response's body. Returns `None` if it has more than `limit` bytes.
pub(super) async fn read_body(mut response: Response, limit: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    while let Some(chunk) = next_chunk(&mut response).await? {
        if (bytes.len() + chunk.len()) as u64 > limit {
            return Ok(None);
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(Some(bytes))
}

/// Returns the URL at which the same request is to be repeated, if the response to `url` is a redirect.
///
/// A `303 See Other` is not followed for a write. It would turn the write into a `GET`, whose success would
/// be mistaken for that of the write.
pub(super) fn redirect_target(method: &Method, url: &Url, response: &Response) -> Option<Url> {
    let is_redirect = matches!(response.status().as_u16(), 301 | 302 | 307 | 308)
        || (response.status() == StatusCode::SEE_OTHER && method.is_safe());
    if !is_redirect {
        return None;
    }
    let location = response.headers().get(header::LOCATION)?;
    url.join(location.to_str().ok()?).ok()
}

/// Returns whether `url` may receive the login for `server`: it is that server, or the same host after an upgrade to HTTPS.
pub(super) fn shares_login(server: &Url, url: &Url) -> bool {
    let is_upgrade = server.scheme() == "http" && url.scheme() == "https" && server.host() == url.host();
    is_upgrade || server.origin() == url.origin()
}

async fn with_idle_timeout<T>(
    work: impl Future<Output = T>,
    timeout: Duration,
    activity: &Notify,
) -> io::Result<T> {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            biased;
            done = &mut work => return Ok(done),
            () = activity.notified() => {}
            () = tokio::time::sleep(timeout) => return Err(timed_out(timeout)),
        }
    }
}

fn timed_out(timeout: Duration) -> io::Error {
    let message = format!("no data was transferred for {} s", timeout.as_secs());
    io::Error::new(io::ErrorKind::TimedOut, message)
}

/// Removes the query string from an error's URL, because a presigned storage URL carries its signature there.
fn without_query(mut error: reqwest::Error) -> io::Error {
    if let Some(url) = error.url_mut() {
        url.set_query(None);
    }
    io::Error::other(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn times_out_only_when_idle() {
        let timeout = Duration::from_millis(2);
        let activity = Notify::new();
        let start = std::time::Instant::now();
        let busy = std::future::poll_fn(|context| {
            if start.elapsed() > timeout * 10 {
                return std::task::Poll::Ready(());
            }
            activity.notify_one();
            context.waker().wake_by_ref();
            std::task::Poll::Pending
        });
        with_idle_timeout(busy, timeout, &activity)
            .await
            .expect("progress");
        let stalled = with_idle_timeout(std::future::pending::<()>(), timeout, &activity).await;
        assert_eq!(stalled.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn login_is_shared_only_with_same_server() {
        for (server, url, expect) in [
            ("https://r.test/v2", "https://r.test:443/upload", true),
            ("http://r.test/v2", "https://r.test/v2", true),
            ("https://r.test/v2", "http://r.test/v2", false),
            ("https://r.test/v2", "https://r.test:5001/v2", false),
            ("http://r.test/v2", "http://r.test:5001/v2", false),
            ("http://r.test/v2", "https://store.r.test/v2", false),
        ] {
            let shared = shares_login(&server.parse().unwrap(), &url.parse().unwrap());
            assert_eq!(shared, expect, "{server} {url}");
        }
    }
}
