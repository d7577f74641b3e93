//! Serves the files of `web/`, which `build.rs` has compressed.

use crate::server::{Refusal, Reply, header_items};
use bytes::Bytes;
use flate2::read::GzDecoder;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use std::io::Read as _;

static ASSETS: &[Asset] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

struct Asset {
    path: &'static str,
    etag: &'static str,
    gzip: &'static [u8],
}

pub(crate) fn get(path: &str, request: &HeaderMap) -> Result<Reply, Refusal> {
    let path = if path == "/" { "/index.html" } else { path };
    let asset = ASSETS
        .iter()
        .find(|asset| asset.path == path)
        .ok_or(Refusal(StatusCode::NOT_FOUND, "there is no such file"))?;
    let mut reply = Reply::default();
    if header_items(request, header::IF_NONE_MATCH).any(|etag| etag == asset.etag) {
        *reply.status_mut() = StatusCode::NOT_MODIFIED;
    } else if header_items(request, header::ACCEPT_ENCODING).any(|coding| coding == "gzip") {
        reply
            .headers_mut()
            .insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        *reply.body_mut() = Bytes::from_static(asset.gzip).into();
    } else {
        let mut content = Vec::new();
        GzDecoder::new(asset.gzip)
            .read_to_end(&mut content)
            .expect("the build script writes valid gzip");
        *reply.body_mut() = content.into();
    }
    for (name, value) in [
        (header::CONTENT_TYPE, content_type(path)),
        (header::ETAG, asset.etag),
        // An upgrade changes the files but not their paths, so browsers must revalidate them.
        (header::CACHE_CONTROL, "no-cache"),
        (header::VARY, "accept-encoding"),
    ] {
        reply.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    Ok(reply)
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("html") => "text/html; charset=utf-8",
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}
