//! A backup store in an S3 bucket.
//!
//! The endpoint and the keys come from the job alone. No metadata service, proxy or redirect is used.

mod http;

use super::{Storage, transfer_time};
use crate::{
    error::{Error, Result},
    progress,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::StreamExt as _;
use http::{Http, Refusal};
use md5::{Digest as _, Md5};
use object_store::{
    ClientOptions, GetOptions, ListResult, ObjectStore as _, ObjectStoreExt as _, PutPayload, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder},
    client::HttpError,
    list::{PaginatedListOptions, PaginatedListStore as _},
    path::Path,
};
use reqwest::header::HeaderMap;
use shoal_core::model::S3Bucket;
use std::{
    collections::BTreeSet,
    error::Error as StdError,
    iter::successors,
    ops::Range,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;

/// A request is repeated for this long after its first failure, which lets a server restart during a job.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(3);

/// The same for a job's first request. It is short, so that a wrong endpoint is reported quickly.
const FIRST_RETRY_PERIOD: Duration = Duration::from_secs(1);

/// How long the server may be silent in the first attempt, and in later ones. An upload also gets time for its content.
const FIRST_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_TIMEOUT: Duration = Duration::from_secs(40);

/// Limits the text that a message quotes from a server.
const MAX_DETAIL_CHARS: usize = 300;

pub(super) struct Bucket {
    config: S3Bucket,
    /// With virtual-host addressing, its host name starts with the bucket.
    endpoint: String,
    runtime: Runtime,
    http: Http,
    /// The region that the server has named instead of the configured one.
    region: OnceLock<String>,
    has_responded: AtomicBool,
}

/// The reason why one attempt at a request failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("no response in {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the request failed")]
    Request(#[from] object_store::Error),
}

impl Failure {
    fn refusal(&self) -> Option<&Refusal> {
        causes(self).find_map(|cause| cause.downcast_ref())
    }

    fn is_transient(&self) -> bool {
        match self.refusal() {
            Some(refusal) => refusal.is_transient(),
            None => matches!(self, Self::Timeout(_)) || causes(self).any(|cause| cause.is::<HttpError>()),
        }
    }
}

impl Bucket {
    pub(super) fn new(config: &S3Bucket) -> Result<Self> {
        let invalid =
            |detail: &str| Error::Invalid(format!("cannot use the bucket {}: {detail}", config.bucket));
        let url = reqwest::Url::parse(&config.endpoint).ok();
        let url = url.filter(|url| ["http", "https"].contains(&url.scheme()) && url.password().is_none());
        let url =
            url.ok_or_else(|| invalid("expected an http or https URL without a password as its endpoint"))?;
        if config.access_key.is_empty() || config.secret_key.0.is_empty() {
            return Err(invalid("expected an access key and a secret key, found none"));
        }
        let http =
            Http::new(config, url.scheme() == "https").map_err(|error| invalid(&root_cause(&*error)))?;
        let endpoint = if config.virtual_host {
            virtual_host_endpoint(config)
        } else {
            config.endpoint.clone()
        };
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build();
        Ok(Self {
            config: config.clone(),
            runtime: runtime.map_err(|error| invalid(&error.to_string()))?,
            endpoint,
            http,
            region: OnceLock::new(),
            has_responded: AtomicBool::new(false),
        })
    }

    fn region(&self) -> &str {
        match self.region.get().unwrap_or(&self.config.region).as_str() {
            "" => "us-east-1",
            region => region,
        }
    }

    /// Returns a client for one attempt, which signs and sends these headers. All clients share their connections.
    fn client(&self, region: &str, headers: &HeaderMap) -> Result<AmazonS3> {
        let builder = AmazonS3Builder::new()
            .with_client_options(ClientOptions::new().with_default_headers(headers.clone()))
            .with_endpoint(&self.endpoint)
            .with_virtual_hosted_style_request(self.config.virtual_host)
            .with_region(region)
            .with_bucket_name(&self.config.bucket)
            .with_access_key_id(&self.config.access_key)
            .with_secret_access_key(&self.config.secret_key.0)
            // Not every S3 service implements the request that deletes many objects.
            .with_disable_bulk_delete(true)
            .with_http_connector(self.http.clone())
            .with_retry(RetryConfig {
                max_retries: 0,
                ..RetryConfig::default()
            });
        builder.build().map_err(|error| self.explain(&error.into()))
    }

    fn key(&self, path: &str) -> Result<Path> {
        let key = format!("{}/{path}", self.config.prefix);
        Path::parse(&key).map_err(|error| Error::Invalid(format!("invalid path in the bucket: {error}")))
    }

    /// Repeats a request while its failure may be temporary; every request of a job is idempotent. `attempt` receives a
    /// client and its timeout. Returns `None` if the object or the range does not exist.
    fn request<T>(
        &self,
        headers: &HeaderMap,
        attempt: impl AsyncFn(AmazonS3, Duration) -> Result<T, Failure>,
    ) -> Result<Option<T>> {
        let period = if self.has_responded.load(Relaxed) {
            RETRY_PERIOD
        } else {
            FIRST_RETRY_PERIOD
        };
        let mut failed_at = None;
        let mut backoff = MIN_BACKOFF;
        let mut timeout = FIRST_TIMEOUT;
        let value = loop {
            let region = self.region();
            let failure = match self
                .runtime
                .block_on(attempt(self.client(region, headers)?, timeout))
            {
                Ok(value) => break Some(value),
                Err(failure) => failure,
            };
            match failure.refusal() {
                Some(Refusal {
                    status: 404 | 416,
                    code,
                    ..
                }) if code != "NoSuchBucket" => break None,
                Some(Refusal {
                    status: 301 | 307 | 400 | 403,
                    region: Some(named),
                    ..
                }) if named != region && self.region.get_or_init(|| named.clone()) != region => continue,
                _ => {}
            }
            if !failure.is_transient() || failed_at.get_or_insert_with(Instant::now).elapsed() >= period {
                return Err(self.explain(&failure));
            }
            self.runtime.block_on(async { tokio::time::sleep(backoff).await });
            (backoff, timeout) = (MAX_BACKOFF.min(backoff * 2), RETRY_TIMEOUT);
        };
        self.has_responded.store(true, Relaxed);
        progress::advance(0);
        Ok(value)
    }

    /// Passes each page of a directory's listing to `visit`. With a delimiter, subdirectories are only named.
    fn list_pages(
        &self,
        dir: &str,
        delimiter: Option<&'static str>,
        mut visit: impl FnMut(ListResult),
    ) -> Result<()> {
        let prefix = format!("{}/", self.key(dir)?);
        let mut options = PaginatedListOptions {
            delimiter: delimiter.map(Into::into),
            ..PaginatedListOptions::default()
        };
        loop {
            let page = self.request(&HeaderMap::new(), async |client, timeout| {
                within(timeout, client.list_paginated(Some(&prefix), options.clone())).await
            })?;
            let page = page.ok_or_else(|| self.no_bucket())?;
            visit(page.result);
            match page.page_token.filter(|token| !token.is_empty()) {
                None => return Ok(()),
                token if token == options.page_token => {
                    let bucket = self.config.bucket.clone();
                    let detail = "its listing does not end".to_owned();
                    return Err(Error::Request { bucket, detail });
                }
                token => options.page_token = token,
            }
        }
    }

    fn explain(&self, failure: &Failure) -> Error {
        let bucket = self.config.bucket.clone();
        let endpoint = self.endpoint.clone();
        let text = match failure.refusal().filter(|refusal| !refusal.code.is_empty()) {
            Some(refusal) => format!("{}: {}", refusal.code, refusal.message),
            None => root_cause(failure),
        };
        let text = text
            .replace(&self.config.access_key, "***")
            .replace(char::is_control, " ");
        let detail: String = text
            .trim_matches([' ', ':', '.'])
            .chars()
            .take(MAX_DETAIL_CHARS)
            .collect();
        let Some(refusal) = failure.refusal() else {
            return if failure.is_transient() {
                Error::Unreachable { endpoint, detail }
            } else {
                Error::Request { bucket, detail }
            };
        };
        let lowercase = text.to_lowercase();
        let needs_host = ["pathstyle", "path-style", "secondleveldomain", "virtual"]
            .iter()
            .any(|word| lowercase.contains(word));
        match (refusal.status, refusal.code.as_str()) {
            (_, "NoSuchBucket") => self.no_bucket(),
            (507, _) | (_, "QuotaExceeded" | "XMinioStorageFull") => Error::BucketFull { bucket, detail },
            _ if needs_host && !self.config.virtual_host => Error::NeedsVirtualHost { bucket, detail },
            (301 | 307, _)
            | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" | "InvalidRegion") => {
                let region = refusal.region.as_ref();
                let region = region.map_or("another region".to_owned(), |name| format!("the region {name}"));
                Error::WrongRegion {
                    bucket,
                    region,
                    detail,
                }
            }
            (401 | 403, _) => Error::KeyRefused { bucket, detail },
            _ => Error::Request { bucket, detail },
        }
    }

    fn no_bucket(&self) -> Error {
        Error::NoBucket {
            bucket: self.config.bucket.clone(),
            endpoint: self.config.endpoint.clone(),
        }
    }
}

impl Storage for Bucket {
    fn list(&self, dir: &str) -> Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        self.list_pages(dir, None, |page| {
            let objects = page.objects.iter();
            files.extend(
                objects.filter_map(|object| Some((object.location.filename()?.to_owned(), object.size))),
            );
        })?;
        Ok(files)
    }

    fn directories(&self, dir: &str) -> Result<BTreeSet<String>> {
        let prefix = format!("{}/", self.key(dir)?);
        let mut names = BTreeSet::new();
        self.list_pages(dir, Some("/"), |page| {
            // A server that ignores the delimiter lists the files instead.
            let files = page.objects.iter().map(|object| object.location.to_string());
            let keys = page
                .common_prefixes
                .iter()
                .map(|dir| format!("{dir}/"))
                .chain(files);
            names.extend(
                keys.filter_map(|key| Some(key.strip_prefix(&prefix)?.split_once('/')?.0.to_owned())),
            );
        })?;
        Ok(names)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let key = self.key(path)?;
        let bytes = self.request(&HeaderMap::new(), async |client, timeout| {
            let options = GetOptions {
                range: range.clone().map(Into::into),
                ..GetOptions::default()
            };
            let response = within(timeout, client.get_opts(&key, options)).await?;
            let limit = timeout + transfer_time(response.range.end - response.range.start);
            let mut stream = response.into_stream();
            let mut chunks = Vec::new();
            let start = Instant::now();
            while let Some(chunk) = within(timeout, async { stream.next().await.transpose() }).await? {
                if start.elapsed() > limit {
                    return Err(Failure::Timeout(limit));
                }
                progress::advance(0);
                chunks.push(chunk);
            }
            Ok(Bytes::from(chunks.concat()))
        })?;
        Ok(bytes.filter(|bytes| range.is_none_or(|range| bytes.len() as u64 == range.end - range.start)))
    }

    fn write(&self, path: &str, content: Vec<Bytes>) -> Result<()> {
        // A bucket with Object Lock requires a checksum. Unlike `x-amz-checksum-*`, this one is as old as S3.
        let digest = content
            .iter()
            .fold(Md5::new(), |hash, bytes| hash.chain_update(bytes))
            .finalize();
        let mut headers = HeaderMap::new();
        headers.insert(
            "content-md5",
            STANDARD
                .encode(digest)
                .parse()
                .expect("Base64 is valid in a header"),
        );
        let key = self.key(path)?;
        let payload = PutPayload::from_iter(content);
        let stored = self.request(&headers, async |client, timeout| {
            let limit = timeout + transfer_time(payload.content_length() as u64);
            within(limit, client.put(&key, payload.clone())).await
        })?;
        stored.map(drop).ok_or_else(|| self.no_bucket())
    }

    fn remove(&self, path: &str) -> Result<()> {
        let key = self.key(path)?;
        self.request(&HeaderMap::new(), async |client, timeout| {
            within(timeout, client.delete(&key)).await
        })
        .map(drop)
    }
}

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = object_store::Result<T>>,
) -> Result<T, Failure> {
    Ok(tokio::time::timeout(limit, request)
        .await
        .map_err(|_elapsed| Failure::Timeout(limit))??)
}

fn virtual_host_endpoint(config: &S3Bucket) -> String {
    config
        .endpoint
        .trim_end_matches('/')
        .replacen("://", &format!("://{}.", config.bucket), 1)
}

fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    successors(Some(error), |error| (*error).source())
}

fn root_cause(error: &(dyn StdError + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}
