//! Keeps an operator's build away from the node's network and from other stacks' images.

use crate::BuildSpec;
use shoal_dockerfile::Action;
use shoal_images::image::Reference;
use std::net::IpAddr;

/// The registry in the names of project files and of operators' builds.
const INTERNAL_REGISTRY: &str = "shoal.invalid";

impl BuildSpec {
    pub(crate) fn check_action(&self, action: &Action) -> Result<(), String> {
        match action {
            Action::Run(run) if run.network == "host" => self.reserve("the host's network"),
            // The node itself would make these requests.
            Action::Copy(copy) if !copy.urls.is_empty() || !copy.repositories.is_empty() => {
                self.reserve("ADD with a URL; download it in a RUN step")
            }
            Action::Run(_) | Action::Copy(_) | Action::MakeDirectory(_) | Action::Configure => Ok(()),
        }
    }

    pub(crate) fn check_image(&self, image: &Reference, is_present: bool) -> Result<(), String> {
        let registry = image.registry().to_ascii_lowercase();
        let host = registry
            .rsplit_once(':')
            .filter(|(_, port)| !port.ends_with(']'))
            .map_or(registry.as_str(), |it| it.0);
        let is_loopback = host == "localhost"
            || host
                .trim_matches(['[', ']'])
                .parse()
                .is_ok_and(|it: IpAddr| it.to_canonical().is_loopback());
        if registry == INTERNAL_REGISTRY && (image.digest().is_some() || image.tag() != self.stack.as_deref())
        {
            self.reserve("the files of another stack")
        } else if is_loopback && !is_present {
            self.reserve("a registry on loopback")
        } else if self.pull {
            self.reserve("`pull`, which replaces a base image for all stacks; name a newer tag or a digest")
        } else {
            Ok(())
        }
    }

    fn reserve(&self, feature: &str) -> Result<(), String> {
        self.stack.as_ref().map_or(Ok(()), |_| {
            Err(format!("only administrators may build with {feature}"))
        })
    }
}
