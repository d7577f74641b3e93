//! Backups to a real S3 server.

use crate::{
    files::{describe, expect_tree, populate},
    store::{PASSWORD, REPOSITORY, Store, backups, capture, fails},
};
use anyhow::Result;
use shoal_core::model::{S3Bucket, SecretText, StoreLocation};
use shoal_data_protocol::{Job, Outcome};
use shoal_tests::{Restic, S3Server};
use std::fs;

fn bucket(server: &S3Server) -> S3Bucket {
    S3Bucket {
        endpoint: server.endpoint(),
        region: S3Server::REGION.to_owned(),
        bucket: S3Server::BUCKET.to_owned(),
        prefix: "prod/eu".to_owned(),
        access_key: S3Server::ACCESS_KEY.to_owned(),
        secret_key: SecretText(S3Server::SECRET_KEY.to_owned()),
        ..S3Bucket::default()
    }
}

#[test]
fn a_bucket_stores_backups_and_its_failures_are_distinguished() -> Result<()> {
    if shoal_tests::skips_without("seaweedfs")? {
        return Ok(());
    }
    let mut server = S3Server::isolated()?;
    let mut store = Store::uninitialised()?;
    store.net = Some(server.net.try_clone()?);
    let mistakes: [(fn(&mut S3Bucket), _); 6] = [
        (|bucket| bucket.secret_key.0.push('x'), "refused the key"),
        (|bucket| bucket.bucket.push('x'), "does not exist"),
        (
            |bucket| bucket.endpoint = "http://127.0.0.1:1".to_owned(),
            "cannot reach",
        ),
        (|bucket| bucket.endpoint.clear(), "expected an http or https URL"),
        (|bucket| bucket.access_key.clear(), "expected an access key"),
        (
            |bucket| bucket.ca_certificates.push('x'),
            "expected CA certificates",
        ),
    ];
    for (mistake, message) in mistakes {
        let mut bucket = bucket(&server);
        mistake(&mut bucket);
        store.location = StoreLocation::S3(bucket);
        fails(store.init(), message)?;
    }
    let mut secure = bucket(&server);
    let certificate = server.tls_endpoint()?;
    secure.endpoint = certificate.0;
    store.location = StoreLocation::S3(secure.clone());
    fails(store.init(), "invalid peer certificate")?;
    secure.ca_certificates = certificate.1;
    store.location = StoreLocation::S3(secure);
    fails(store.list(), "has vanished")?;
    store.init()?;
    store.location = StoreLocation::S3(bucket(&server));
    populate(&store.path("volume"))?;
    let first = store.backup_live()?;

    // The server is down when the upload starts.
    let mut job = store.prepare_backup()?;
    fs::write(store.path("volume/new"), "new")?;
    server.stop()?;
    job.quiesce()?;
    job.expect("Captured")?;
    server.restart()?;
    let second = backups(&mut job)?.remove(0);
    store.run(&Job::Remove {
        repository: store.repository(REPOSITORY),
        backup: first.id,
    })?;
    assert_eq!(store.list()?, std::slice::from_ref(&second));
    let repositories = store.run(&Job::Repositories {
        repository: store.repository("cluster"),
    })?;
    assert_eq!(repositories, Outcome::Repositories(vec![REPOSITORY.to_owned()]));
    store.check()?;
    let expected = describe(&store.path("volume"))?;
    expect_tree(&store.restore(&second, "restored")?, &expected)?;
    let restic = Restic::s3(&server, &format!("prod/eu/{REPOSITORY}"), PASSWORD)?;
    restic.check()?;
    restic.restore("latest", &store.path("restic"))?;
    expect_tree(&store.path("restic/_data"), &expected)?;

    let mut job = store.prepare_backup()?;
    server.remove_bucket()?;
    fails(capture(&mut job), "does not exist")
}
