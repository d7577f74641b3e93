//! Combines image configurations, as `docker commit` does with a container's and the caller's.

use super::config::{ImageConfig, ImageHealthcheck};

impl ImageConfig {
    /// Applies the settings of `other`. Variables, labels, ports and volumes are added; any other field that
    /// is set replaces this one's.
    pub fn apply_overrides(&mut self, other: Self) {
        let entrypoint = other.entrypoint.filter(|words| !words.is_empty());
        let cmd = other.cmd.filter(|words| !words.is_empty());
        // A command only applies to the entrypoint that it came with.
        if entrypoint.is_some() || cmd.is_some() {
            self.cmd = cmd;
        }
        self.entrypoint = entrypoint.or(self.entrypoint.take());
        for entry in &other.env {
            if let Some((name, value)) = entry.split_once('=') {
                self.set_env(name, value);
            }
        }
        for (field, value) in [
            (&mut self.user, other.user),
            (&mut self.working_dir, other.working_dir),
            (&mut self.stop_signal, other.stop_signal),
        ] {
            if !value.is_empty() {
                *field = value;
            }
        }
        self.exposed_ports.extend(other.exposed_ports);
        self.volumes.extend(other.volumes);
        self.labels.extend(other.labels);
        self.shell = other.shell.or(self.shell.take());
        self.on_build = other.on_build.or(self.on_build.take());
        if let Some(check) = other.healthcheck {
            self.healthcheck = Some(check.or(self.healthcheck.take().unwrap_or_default()));
        }
    }

    /// Sets a variable, keeping its position if it exists.
    pub(super) fn set_env(&mut self, name: &str, value: &str) {
        let prefix = format!("{name}=");
        let entry = format!("{prefix}{value}");
        match self.env.iter_mut().find(|existing| existing.starts_with(&prefix)) {
            Some(existing) => *existing = entry,
            None => self.env.push(entry),
        }
    }
}

impl ImageHealthcheck {
    fn or(self, base: Self) -> Self {
        Self {
            test: if self.test.is_empty() {
                base.test
            } else {
                self.test
            },
            interval: self.interval.or(base.interval),
            timeout: self.timeout.or(base.timeout),
            start_period: self.start_period.or(base.start_period),
            start_interval: self.start_interval.or(base.start_interval),
            retries: self.retries.filter(|retries| *retries > 0).or(base.retries),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn adds_to_collections_and_replaces_other_fields() {
        let config = |value: Value| serde_json::from_value::<ImageConfig>(value).expect("config");
        let mut merged = config(json!({
            "Env": ["A=1", "B=2"], "Cmd": ["sh"], "User": "u", "ExposedPorts": {"80/tcp": {}},
            "Healthcheck": {"Test": ["CMD", "true"], "Retries": 2},
        }));
        merged.apply_overrides(config(json!({
            "Env": ["A=3", "C=4"], "Entrypoint": ["run"], "User": "", "ExposedPorts": {"53/udp": {}},
            "Healthcheck": {"Retries": 5},
        })));
        let expected = config(json!({
            "Env": ["A=3", "B=2", "C=4"], "Entrypoint": ["run"], "User": "u",
            "ExposedPorts": {"53/udp": {}, "80/tcp": {}}, "Healthcheck": {"Test": ["CMD", "true"], "Retries": 5},
        }));
        assert_eq!(merged, expected);
    }
}
