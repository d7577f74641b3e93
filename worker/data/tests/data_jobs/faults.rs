//! Requests to a scripted S3 server that fails some of them.

use crate::store::{Store, fails};
use anyhow::{Context as _, Result};
use shoal_core::model::{S3Bucket, SecretText, StoreLocation};
use shoal_data_protocol::{Job, Outcome};
use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    sync::mpsc::{Receiver, channel},
    thread,
};

fn response(status: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn listing(content: &str) -> String {
    response(
        "200 OK",
        &format!("<ListBucketResult>{content}</ListBucketResult>"),
    )
}

/// Returns a store whose server sends these responses in turn, and the heads of the requests.
fn serve(responses: Vec<String>) -> Result<(Store, Receiver<String>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (sender, requests) = channel();
    let mut store = Store::uninitialised()?;
    store.location = StoreLocation::S3(S3Bucket {
        endpoint: format!("http://{}", listener.local_addr()?),
        bucket: "bucket".to_owned(),
        access_key: "access-key".to_owned(),
        secret_key: SecretText("secret-key".to_owned()),
        ..S3Bucket::default()
    });
    thread::spawn(move || -> Result<()> {
        for response in responses {
            let mut stream = BufReader::new(listener.accept()?.0);
            let mut head = String::new();
            while stream.read_line(&mut head)? > 2 {}
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            stream.read_exact(&mut vec![0; length.map_or(Ok(0), str::parse)?])?;
            sender.send(head)?;
            stream.get_mut().write_all(response.as_bytes())?;
        }
        Ok(())
    });
    Ok((store, requests))
}

#[test]
fn temporary_failures_are_retried_in_the_region_that_the_server_names() -> Result<()> {
    let (store, requests) = serve(vec![
        response("400 Bad Request", "<Error><Region>eu-west-3</Region></Error>"),
        response("200 OK", "config"),
        response("400 Bad Request", "<Error><Code>RequestTimeout</Code></Error>"),
        listing(""),
        listing("<NextContinuationToken>next</NextContinuationToken>"),
        String::new(),
        listing("").replace("</ListBucketResult>", ""),
        listing("<CommonPrefixes><Prefix>volumes/db/</Prefix></CommonPrefixes>"),
        response("503 Slow Down", ""),
        listing("<CommonPrefixes><Prefix>volumes/db/2/</Prefix></CommonPrefixes>"),
    ])?;
    let outcome = store.run(&Job::Repositories {
        repository: store.repository("cluster"),
    })?;
    assert_eq!(outcome, Outcome::Repositories(vec!["volumes/db/2".to_owned()]));
    let requests = Vec::from_iter(requests.try_iter());
    assert!(requests[1].contains("/eu-west-3/s3/") && requests[7].contains("continuation-token=next"));
    Ok(())
}

#[test]
fn a_wrong_endpoint_or_addressing_style_names_the_remedy() -> Result<()> {
    let moved = response("301 Moved\r\nx-amz-bucket-region: eu-west-3", "");
    let refused = response(
        "403 Forbidden",
        "<Error><Code>SecondLevelDomainForbidden</Code></Error>",
    );
    let (store, _requests) = serve(vec![moved.clone(), moved, refused])?;
    fails(store.init(), "is in the region eu-west-3")?;
    fails(store.init(), "use --virtual-host")
}

#[test]
fn an_upload_has_a_signed_checksum_and_its_refusal_is_quoted() -> Result<()> {
    let missing = response("404 Not Found", "");
    let empty = listing("");
    let refused = response(
        "400 Bad Request",
        "<Error><Code>No</Code><Message>not access-key</Message></Error>",
    );
    let (store, requests) = serve(vec![
        missing.clone(),
        empty.clone(),
        empty.clone(),
        empty,
        missing,
        refused,
    ])?;
    fails(store.init(), "No: not ***")?;
    let upload = requests.try_iter().last().context("no request")?;
    assert!(
        upload.starts_with("PUT ") && upload.contains("content-md5;"),
        "{upload}"
    );
    Ok(())
}
