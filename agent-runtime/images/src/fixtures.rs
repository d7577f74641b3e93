//! In-memory archives for unit tests: layers with arbitrary entries, `docker save` archives and OCI layouts.

mod tar_builder;

use std::io::Write;

use serde_json::json;

use crate::image::Digest;
pub(crate) use tar_builder::TarBuilder;

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}

pub(crate) fn zstd(bytes: &[u8]) -> Vec<u8> {
    ::zstd::encode_all(bytes, 1).expect("memory")
}

/// Returns an image config for these uncompressed layers.
pub(crate) fn config(layers: &[Vec<u8>]) -> Vec<u8> {
    let diff_ids: Vec<String> = layers.iter().map(|layer| Digest::of(layer).to_string()).collect();
    let architecture = crate::image::platform::host().architecture;
    serde_json::to_vec(&json!({
        "architecture": architecture, "os": "linux", "created": "2024-01-02T03:04:05Z",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["/bin/sh"], "Labels": {"a": "b"}},
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    }))
    .expect("json")
}

/// Returns an archive in the format of Docker before version 25: layers first, `manifest.json` last.
pub(crate) fn docker_save(layers: &[Vec<u8>], tags: &[&str]) -> Vec<u8> {
    let config = config(layers);
    let config_name = format!("{}.json", Digest::of(&config).hex());
    let mut tar = TarBuilder::new();
    let mut names = Vec::new();
    for layer in layers {
        let id = Digest::of(layer).hex();
        let name = format!("{id}/layer.tar");
        tar = tar.dir(&format!("{id}/"), 0o755).file(&name, layer);
        names.push(name);
    }
    let list = json!([{"Config": config_name, "RepoTags": tags, "Layers": names}]);
    tar.file(&config_name, &config)
        .file("manifest.json", list.to_string().as_bytes())
        .end()
}

/// The manifest, config and layer blobs of an OCI image.
pub(crate) struct OciImage {
    pub(crate) manifest: Vec<u8>,
    pub(crate) config: Vec<u8>,
    pub(crate) blobs: Vec<Vec<u8>>,
}

/// Builds an OCI image from uncompressed layers, encoding each with `pack`.
pub(crate) fn oci_image(layers: &[Vec<u8>], pack: fn(&[u8]) -> Vec<u8>) -> OciImage {
    let config = config(layers);
    let blobs: Vec<Vec<u8>> = layers.iter().map(|layer| pack(layer)).collect();
    let descriptors: Vec<_> = blobs
        .iter()
        .map(|blob| descriptor("application/vnd.oci.image.layer.v1.tar+gzip", blob))
        .collect();
    let manifest = json!({
        "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": descriptor("application/vnd.oci.image.config.v1+json", &config),
        "layers": descriptors,
    });
    OciImage {
        manifest: serde_json::to_vec(&manifest).expect("json"),
        config,
        blobs,
    }
}

pub(crate) fn descriptor(media_type: &str, bytes: &[u8]) -> serde_json::Value {
    json!({"mediaType": media_type, "digest": Digest::of(bytes).to_string(), "size": bytes.len()})
}

/// Returns an OCI layout archive with this `index.json` and these blobs.
pub(crate) fn oci_layout(index: &serde_json::Value, blobs: &[&[u8]]) -> Vec<u8> {
    let mut tar = TarBuilder::new()
        .file("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)
        .file("index.json", index.to_string().as_bytes());
    for blob in blobs {
        tar = tar.file(&format!("blobs/sha256/{}", Digest::of(blob).hex()), blob);
    }
    tar.end()
}

/// Returns an OCI layout archive of one image called `name`.
pub(crate) fn oci_archive(image: &OciImage, name: &str) -> Vec<u8> {
    let mut entry = descriptor("application/vnd.oci.image.manifest.v1+json", &image.manifest);
    entry["annotations"] = json!({"org.opencontainers.image.ref.name": name});
    let mut blobs: Vec<&[u8]> = vec![&image.manifest, &image.config];
    blobs.extend(image.blobs.iter().map(Vec::as_slice));
    oci_layout(&json!({"schemaVersion": 2, "manifests": [entry]}), &blobs)
}
