//! A metrics page, built for a single scrape from current values.
//!
//! Names follow the Prometheus conventions: prefix, subject, plural unit. The encoder appends `_total` to
//! counters.

use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram};
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

pub(super) type Labels = Vec<(&'static str, String)>;

#[derive(Debug, Default)]
pub(super) struct Page(Registry);

impl Page {
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: f64) {
        let gauge = Gauge::<f64, AtomicU64>::default();
        gauge.set(value);
        self.0.register(name, help, gauge);
    }

    pub(super) fn gauges(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).set(value);
        }
        self.0.register(name, help, family);
    }

    /// Adds a counter. `name` excludes the `_total` suffix.
    pub(super) fn counter(&mut self, name: &str, help: &str, value: f64) {
        let counter = Counter::<f64, AtomicU64>::default();
        counter.inc_by(value);
        self.0.register(name, help, counter);
    }

    /// Adds a labelled counter family. `name` excludes the `_total` suffix.
    pub(super) fn counters(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, f64)>,
    ) {
        let family = Family::<Labels, Counter<f64, AtomicU64>>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).inc_by(value);
        }
        self.0.register(name, help, family);
    }

    pub(super) fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.0.register(name, help, histogram.clone());
    }

    pub(super) fn text(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        encode(&mut text, &self.0)?;
        Ok(text)
    }
}

/// Converts to a Prometheus sample value. Values below 2^53 are exact.
#[expect(clippy::cast_precision_loss, reason = "metrics are floating-point numbers")]
pub(super) fn number(value: u64) -> f64 {
    value as f64
}

pub(super) fn count(value: usize) -> f64 {
    number(u64::try_from(value).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_prometheus_text_format() {
        let mut page = Page::default();
        page.gauge("shoal_x", "An x", 2.5);
        let labels = vec![("service", "a\"b".to_owned())];
        page.counters("shoal_y_seconds", "A y", [(labels, number(3))]);
        let expect = "# HELP shoal_x An x.\n# TYPE shoal_x gauge\nshoal_x 2.5\n\
            # HELP shoal_y_seconds_total A y.\n# TYPE shoal_y_seconds_total counter\n\
            shoal_y_seconds_total{service=\"a\\\"b\"} 3\n";
        let text = page.text().unwrap().replace(" 3.0\n", " 3\n");
        assert_eq!(text, expect);
    }
}
