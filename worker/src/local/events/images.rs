//! Image events. Each has the image's labels, if the image still exists, and a `name`.
//!
//! As in Docker, `pull` and `push` identify the image by its reference, and all others by its ID.

use super::{NodeEvents, event};
use futures::stream::{BoxStream, Stream, StreamExt};
use shoal_agent_runtime::ContainerId;
use shoal_api::v1::{self, image_progress::Progress};
use shoal_core::model::Labels;
use shoal_images::image::{Digest, ImageConfig, ImageDetails, Reference, RemovalEvent};
use tonic::Status;

type ProgressMessage = Result<v1::ImageProgress, Status>;

impl NodeEvents {
    /// Passes on the progress of a `pull`, `push`, `load` or `import`, and records each finished image before
    /// the client learns of it.
    pub(crate) fn with_image_events(
        &self,
        action: &'static str,
        progress: impl Stream<Item = ProgressMessage> + Send + 'static,
    ) -> BoxStream<'static, ProgressMessage> {
        let events = self.clone();
        let mut last_id = None;
        let observed = progress.then(move |message| {
            let done = match message.as_ref().map(|message| &message.progress) {
                Ok(Some(Progress::Done(done))) => Some(done.clone()),
                _ => None,
            };
            // A load reports an image once for each of its names.
            let done = done.filter(|done| last_id.replace(done.id.clone()).as_ref() != Some(&done.id));
            let events = events.clone();
            async move {
                if let Some(done) = done {
                    events.image_finished(action, &done).await;
                }
                message
            }
        });
        observed.boxed()
    }

    async fn image_finished(&self, action: &str, done: &v1::ImageDone) {
        if matches!(action, "pull" | "push") {
            return self.image_transferred(action, &done.reference).await;
        }
        if action == "import" {
            self.image_tagged(&done.reference).await;
        }
        self.image_event(action, &done.id).await;
    }

    /// Records a `pull` or `push`.
    pub(super) async fn image_transferred(&self, action: &str, reference: &str) {
        let Ok(parsed) = reference.parse::<Reference>() else {
            return;
        };
        let labels = self
            .inspect_image(reference)
            .await
            .map(|image| image.config.labels);
        self.record_image(action, &parsed.familiar(), &parsed.familiar_name(), labels);
    }

    /// Records that an image was given this name. Does nothing for an empty one.
    pub(crate) async fn image_tagged(&self, name: &str) {
        if let Ok(parsed) = name.parse::<Reference>()
            && let Some(image) = self.inspect_image(name).await
        {
            let labels = Some(image.config.labels);
            self.record_image("tag", &image.id.to_string(), &parsed.familiar(), labels);
        }
    }

    /// Records a container's `commit`, preceded by the `tag` of the new image if it has a name.
    pub(crate) async fn committed(&self, container: &ContainerId, image: &Digest, name: &str, comment: &str) {
        self.image_tagged(name).await;
        let name = name
            .parse::<Reference>()
            .map(|name| name.familiar())
            .unwrap_or_default();
        let details = [
            ("comment", comment),
            ("imageID", &image.to_string()),
            ("imageRef", &name),
        ];
        self.container(container, "commit", &details);
    }

    /// Records an action on the image that `reference` names.
    pub(crate) async fn image_event(&self, action: &str, reference: &str) {
        if let Some(image) = self.inspect_image(reference).await {
            let id = image.id.to_string();
            self.record_image(action, &id, &id, Some(image.config.labels));
        }
    }

    /// Records `untag` and `delete` events. `image` is the image before the removal, if only one is affected.
    pub(crate) fn images_removed(&self, removed: &[RemovalEvent], image: Option<&ImageDetails>) {
        // An image's names precede the image.
        for group in removed.split_inclusive(|effect| matches!(effect, RemovalEvent::Deleted(_))) {
            let id = match (group.last(), image) {
                (Some(RemovalEvent::Deleted(id)), _) => id.to_string(),
                (_, Some(image)) => image.id.to_string(),
                (_, None) => continue,
            };
            for effect in group {
                let (action, labels) = match effect {
                    RemovalEvent::Untagged(_) => ("untag", image.map(|image| image.config.labels.clone())),
                    RemovalEvent::Deleted(_) => ("delete", None),
                };
                self.record_image(action, &id, &id, labels);
            }
        }
    }

    pub(crate) async fn inspect_image(&self, reference: &str) -> Option<ImageDetails> {
        self.0.images.as_ref()?.inspect(reference).await.ok()
    }

    /// Returns the configuration of a local image, or an empty one.
    pub(super) async fn image_config(&self, digest: &str) -> ImageConfig {
        match (&self.0.images, digest.parse()) {
            (Some(images), Ok(digest)) => images.config(&digest).await.unwrap_or_default(),
            _ => ImageConfig::default(),
        }
    }

    fn record_image(&self, action: &str, id: &str, name: &str, labels: Option<Labels>) {
        let mut attributes = labels.unwrap_or_default();
        attributes.insert("name".to_owned(), name.to_owned());
        self.update(|state| state.journal.push(event("image", action, id, attributes)));
    }
}
