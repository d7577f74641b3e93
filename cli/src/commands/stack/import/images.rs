//! Copies the images that Docker's containers run, since their tags may have moved or exist in no registry.

use super::{
    Import,
    engine::{Engine, items, text},
};
use crate::{connect::Connection, output::note_line, response::rpc_error};
use anyhow::{Result, ensure};
use serde_json::Value;
use shoal_api::v1;
use std::collections::BTreeSet;

const SCRIPT: &str = r#"loaded=$(docker -H unix:///var/run/docker.sock save "$1" | shoal image load); shoal image tag "${loaded##* }" "$2""#;

pub(super) async fn copy(import: &mut Import<'_>, connection: &Connection, engines: &[Engine]) -> Result<()> {
    for (key, service) in &mut import.spec.services {
        let spec = &mut service.task.container;
        let containers = import.containers.get(key).map_or(&[][..], Vec::as_slice);
        if BTreeSet::from_iter(containers.iter().map(|it| text(&it.engine.info["Architecture"]))).len() > 1 {
            note_line(&format!(
                "Service {key} runs on several architectures, so its image comes from the registry"
            ));
            continue;
        }
        let found = match containers.first() {
            Some(it) => find(std::slice::from_ref(it.engine), text(&it.json["Image"])).await?,
            None => find(engines, &spec.image).await?,
        };
        let Some((engine, image)) = found else { continue };
        note_line(&format!("Copying the image of service {key}"));
        let name = match items(&image["RepoDigests"]) {
            [] if !spec.image.contains('@') => spec.image.clone(),
            // Under its own name, the copy would hide the registry's newer images from later deploys.
            _ => format!(
                "shoal.invalid/imported/{}:{}",
                key.to_ascii_lowercase(),
                import.spec.name
            ),
        };
        engine.server.run(SCRIPT, &[text(&image["Id"]), &name]).await?;
        let request = v1::ImageResolveRequest {
            reference: name.clone(),
        };
        let copy = connection
            .clone()
            .for_node(engine.node.id.as_str())?
            .local()
            .image_resolve(request)
            .await
            .map_err(rpc_error)?
            .into_inner();
        ensure!(
            !copy.digest.is_empty(),
            "the image of service {key} was not copied"
        );
        (spec.image, spec.image_digest) = (name, Some(copy.digest));
        service.task.placement.platforms = vec![shoal_core::model::Platform {
            os: copy.os,
            arch: copy.arch,
        }];
    }
    Ok(())
}

async fn find<'a>(engines: &'a [Engine], reference: &str) -> Result<Option<(&'a Engine, Value)>> {
    for engine in engines {
        if let Some(image) = engine.find(&format!("images/{reference}/json")).await? {
            return Ok(Some((engine, image)));
        }
    }
    Ok(None)
}
