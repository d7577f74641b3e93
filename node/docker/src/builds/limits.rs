//! Resource limits of RUN steps. The classic API and BuildKit's frontend use the same names for them.

use shoal_api::v1;

/// The names of the options that [`parse_limits`] reads.
pub(crate) const LIMIT_NAMES: [&str; 6] = [
    "memory",
    "memswap",
    "cpushares",
    "cpuperiod",
    "cpuquota",
    "cpusetcpus",
];

/// The kernel's default period of a CPU quota, in microseconds.
const DEFAULT_CPU_PERIOD: u64 = 100_000;

/// Reads the limits with `option`, which returns an empty text for an absent one. As in Docker, a value that is
/// not a number means no limit.
pub(crate) fn parse_limits(option: impl Fn(&str) -> String) -> v1::ImageBuildLimits {
    let number = |name: &str| option(name).parse::<u64>().unwrap_or(0);
    let period = Some(number("cpuperiod")).filter(|period| *period != 0);
    v1::ImageBuildLimits {
        memory_bytes: number("memory"),
        memory_swap_bytes: option("memswap").parse().unwrap_or(0),
        cpu_nanos: number("cpuquota").saturating_mul(1_000_000_000) / period.unwrap_or(DEFAULT_CPU_PERIOD),
        cpu_shares: number("cpushares"),
        cpuset: option("cpusetcpus"),
        ..v1::ImageBuildLimits::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_the_quota_to_a_share_of_cpus() {
        let limits = parse_limits(|name| match name {
            "cpuquota" => "50000".to_owned(),
            "memswap" => "-1".to_owned(),
            _ => String::new(),
        });
        assert_eq!(
            (limits.cpu_nanos, limits.memory_swap_bytes, limits.memory_bytes),
            (500_000_000, -1, 0)
        );
    }
}
