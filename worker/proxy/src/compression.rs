//! Compresses the responses of routes that ask for it, with gzip.

use crate::body::ResponseBody;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Either;
use std::{convert::Infallible, future::ready, pin::Pin};
use tower::{ServiceExt as _, service_fn};
use tower_http::compression::{Compression, CompressionBody, CompressionLevel, predicate::SizeAbove};

/// A smaller response fits one packet anyway.
const MIN_BYTES: u16 = 1024;

/// Higher levels cost much more time for a few percent.
const LEVEL: i32 = 4;

pub(crate) type Encoded = Either<ResponseBody, Pin<Box<CompressionBody<ResponseBody>>>>;

/// Compresses a response if its type and the client's `Accept-Encoding` allow that.
pub(crate) async fn encode(mut response: Response<ResponseBody>, accepted: HeaderValue) -> Response<Encoded> {
    if !is_compressible(&response) {
        // These update a cached response, which may be compressed.
        if matches!(
            response.status(),
            StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED
        ) {
            response
                .headers_mut()
                .append(header::VARY, header::ACCEPT_ENCODING.into());
        }
        return response.map(Either::Left);
    }
    let mut request = Request::new(());
    let mut response = Some(response);
    request.headers_mut().insert(header::ACCEPT_ENCODING, accepted);
    let source = service_fn(move |_: Request<()>| {
        ready(Ok::<_, Infallible>(response.take().expect("there is one call")))
    });
    let service = Compression::new(source)
        .quality(CompressionLevel::Precise(LEVEL))
        .compress_when(SizeAbove::new(MIN_BYTES));
    let Ok(mut response) = service.oneshot(request).await;
    // A strong tag promises the same bytes, on which a resumed download relies.
    if response.headers().contains_key(header::CONTENT_ENCODING)
        && let Some(tag) = response
            .headers_mut()
            .get_mut(header::ETAG)
            .filter(|it| !it.as_bytes().starts_with(b"W/"))
        && let Ok(weak) = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())
    {
        *tag = weak;
    }
    response.map(|body| Either::Right(Box::pin(body)))
}

fn is_compressible(response: &Response<ResponseBody>) -> bool {
    let headers = response.headers();
    let kind = crate::headers::media_type(headers).to_ascii_lowercase();
    let is_text = kind.starts_with("text/")
        || ["json", "javascript", "xml", "wasm"]
            .iter()
            .any(|it| kind.ends_with(it));
    is_text
        && !crate::headers::is_stream(headers)
        && !matches!(
            response.status(),
            StatusCode::NO_CONTENT | StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED
        )
        && !headers.contains_key(header::CONTENT_ENCODING)
        && !crate::headers::has_item(headers, header::CACHE_CONTROL, "no-transform")
}
