//! Converts between the image store's `ImageConfig` and the Dockerfile crate's `ImageSettings`.
//!
//! The two types are separate so that neither crate depends on the other.

use shoal_dockerfile::{HealthCheck, ImageSettings};
use shoal_images::image::{ImageConfig, ImageHealthcheck};

pub(crate) fn image_settings(config: ImageConfig, author: String) -> ImageSettings {
    let env = config
        .env
        .iter()
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    ImageSettings {
        env: env
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        user: config.user,
        entrypoint: config.entrypoint,
        cmd: config.cmd,
        working_dir: config.working_dir,
        exposed_ports: config.exposed_ports,
        volumes: config.volumes,
        labels: config.labels,
        stop_signal: config.stop_signal,
        health_check: config.healthcheck.map(|check| HealthCheck {
            test: check.test,
            interval: check.interval,
            timeout: check.timeout,
            start_period: check.start_period,
            start_interval: check.start_interval,
            retries: check.retries,
        }),
        shell: config.shell,
        on_build: config.on_build.unwrap_or_default(),
        author,
    }
}

pub(crate) fn image_config(settings: ImageSettings) -> ImageConfig {
    let env = settings.env.iter().map(|(name, value)| format!("{name}={value}"));
    ImageConfig {
        env: env.collect(),
        user: settings.user,
        entrypoint: settings.entrypoint,
        cmd: settings.cmd,
        working_dir: settings.working_dir,
        exposed_ports: settings.exposed_ports,
        volumes: settings.volumes,
        labels: settings.labels,
        stop_signal: settings.stop_signal,
        healthcheck: settings.health_check.map(|check| ImageHealthcheck {
            test: check.test,
            interval: check.interval,
            timeout: check.timeout,
            start_period: check.start_period,
            start_interval: check.start_interval,
            retries: check.retries,
        }),
        shell: settings.shell,
        on_build: Some(settings.on_build).filter(|list| !list.is_empty()),
    }
}
