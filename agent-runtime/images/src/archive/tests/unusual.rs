//! Tests of unusual archives that Docker accepts.

use serde_json::{Value, json};

use super::{layer, load, open};
use crate::error_chain;
use crate::fixtures::{TarBuilder, descriptor, gzip, oci_image, oci_layout};
use crate::image::{Digest, ImageDetails, Images};

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";

/// Loads an archive into an empty store.
async fn loaded(case: &str, archive: Vec<u8>) -> (tempfile::TempDir, Images, Vec<Digest>) {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let images = open(scratch.path()).await;
    let found = load(&images, archive).await.map_err(|error| error_chain(&error));
    let digests = found.expect(case).into_iter().map(|image| image.digest).collect();
    (scratch, images, digests)
}

fn bytes(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).expect("json")
}

fn named(mut entry: Value, name: &str) -> Value {
    entry["annotations"] = json!({"io.containerd.image.name": name});
    entry
}

/// Returns an archive of the image `app:1` with the given config and config media type.
fn with_config(config: &Value, media_type: &str) -> Vec<u8> {
    let config = bytes(config);
    let layer = layer();
    let manifest = bytes(&json!({"schemaVersion": 2, "mediaType": MANIFEST,
        "config": descriptor(media_type, &config),
        "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", &layer)]}));
    let entry = named(descriptor(MANIFEST, &manifest), "docker.io/library/app:1");
    oci_layout(&json!({"manifests": [entry]}), &[&manifest, &config, &layer])
}

async fn details(case: &str, config: &Value, media_type: &str) -> ImageDetails {
    let (_scratch, images, _) = loaded(case, with_config(config, media_type)).await;
    images.inspect("app:1").await.expect(case)
}

#[tokio::test]
async fn skips_signature_artifacts() {
    let image = oci_image(&[layer()], gzip);
    let bundle = b"{}".to_vec();
    let signature = bytes(
        &json!({"schemaVersion": 2, "mediaType": MANIFEST, "artifactType": "application/x-signature",
        "config": descriptor("application/vnd.oci.empty.v1+json", &bundle),
        "layers": [descriptor("application/x-signature", &bundle)], "subject": descriptor(MANIFEST, &image.manifest)}),
    );
    let entries = [
        named(descriptor(MANIFEST, &image.manifest), "docker.io/library/app:1"),
        descriptor(MANIFEST, &signature),
    ];
    let blobs: [&[u8]; 5] = [
        &image.manifest,
        &image.config,
        &image.blobs[0],
        &signature,
        &bundle,
    ];
    let (_scratch, images, digests) =
        loaded("signed", oci_layout(&json!({"manifests": entries}), &blobs)).await;
    assert_eq!(digests, [Digest::of(&image.manifest)]);
    assert_eq!(images.list().await.expect("list").len(), 1);
    // A signature alone is rejected as not being an image.
    let scratch = tempfile::tempdir().expect("temporary directory");
    let alone = oci_layout(&json!({"manifests": [entries[1]]}), &blobs);
    let error = load(&open(scratch.path()).await, alone)
        .await
        .expect_err("refused");
    assert!(error_chain(&error).contains("not that of an image"), "{error:?}");
}

#[tokio::test]
async fn finds_images_listed_only_in_manifest_json() {
    let second = TarBuilder::new().file("second", b"2").end();
    let pair = [oci_image(&[layer()], gzip), oci_image(&[second], gzip)];
    let blob_path = |bytes: &[u8]| format!("blobs/sha256/{}", Digest::of(bytes).hex());
    let saved: Vec<Value> = pair
        .iter()
        .map(|image| json!({"Config": blob_path(&image.config), "RepoTags": null, "Layers": [blob_path(&image.blobs[0])]}))
        .collect();
    for (case, manifests) in [
        ("one of two", json!([descriptor(MANIFEST, &pair[0].manifest)])),
        ("null", json!(null)),
    ] {
        let mut archive = TarBuilder::new()
            .file(
                "index.json",
                &bytes(&json!({"schemaVersion": 2, "manifests": manifests})),
            )
            .file("manifest.json", &bytes(&json!(saved)));
        for image in &pair {
            for blob in [&image.manifest, &image.config, &image.blobs[0]] {
                archive = archive.file(&blob_path(blob), blob);
            }
        }
        let (_scratch, _images, digests) = loaded(case, archive.end()).await;
        // Both keep their original manifest digests.
        assert_eq!(
            digests,
            [0, 1].map(|n: usize| Digest::of(&pair[n].manifest)),
            "{case}"
        );
    }
}

#[tokio::test]
async fn loads_image_for_other_architecture() {
    let layer = layer();
    for architecture in ["386", "s390x"] {
        let config = bytes(&json!({"architecture": architecture, "os": "linux",
            "rootfs": {"type": "layers", "diff_ids": [Digest::of(&layer).to_string()]}}));
        let manifest = bytes(
            &json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": descriptor(CONFIG, &config),
            "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", &layer)]}),
        );
        let mut ours = descriptor(MANIFEST, &manifest);
        ours["platform"] = json!({"os": "linux", "architecture": architecture});
        // The host platform's manifest is listed in the index but absent from the archive.
        let mut missing = descriptor(MANIFEST, b"elsewhere");
        missing["platform"] =
            json!({"os": "linux", "architecture": crate::image::platform::host().architecture});
        let index = bytes(
            &json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json",
            "manifests": [missing, ours]}),
        );
        let entry = descriptor("application/vnd.oci.image.index.v1+json", &index);
        let top = json!({"manifests": [named(entry, "docker.io/library/app:1")]});
        let archive = oci_layout(&top, &[&index, &manifest, &config, &layer]);
        let (_scratch, images, _) = loaded(architecture, archive).await;
        assert_eq!(
            images.inspect("app:1").await.expect("inspect").architecture,
            architecture
        );
    }
}

#[tokio::test]
async fn accepts_nonconforming_configs_like_docker() {
    let rootfs = json!({"type": "layers", "diff_ids": [Digest::of(&layer()).to_string()]});
    let host = crate::image::platform::host().architecture;
    let plain = json!({"architecture": host, "os": "linux", "rootfs": rootfs, "config": {"Cmd": ["a"]}});
    for media_type in ["application/octet-stream", "application/json", ""] {
        let found = details(media_type, &plain, media_type).await;
        assert_eq!(found.config.cmd, Some(vec!["a".to_owned()]), "{media_type}");
    }
    let no_platform = json!({"rootfs": rootfs, "config": {"Cmd": ["a"]}});
    let found = details("no platform", &no_platform, CONFIG).await;
    assert_eq!((found.os.as_str(), found.architecture), ("linux", host.clone()));
    let lower = json!({"Architecture": host, "OS": "linux", "rootFS": rootfs,
        "config": {"cmd": ["a"], "ENV": ["B=c"], "Labels": {"cmd": null}, "healthcheck": {"test": ["NONE"]}}});
    let found = details("another case", &lower, CONFIG).await.config;
    assert_eq!(
        (found.cmd, found.env),
        (Some(vec!["a".to_owned()]), vec!["B=c".to_owned()])
    );
    assert_eq!(found.labels["cmd"], "");
    assert_eq!(found.healthcheck.expect("health check").test, ["NONE"]);
}
