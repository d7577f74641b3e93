//! Calculates the limits that all containers share from the size of the host.

pub(super) const MIB: u64 = 1 << 20;

/// Stands for no limit, and for a capacity that is unknown.
pub(super) const UNLIMITED: u64 = u64::MAX;

/// The default memory reserve is a twentieth of the host's, because the kernel and the number of shims grow with it.
const MEMORY_DIVISOR: u64 = 20;
/// Shoal's idle processes take about 70 MB. The rest is for their peaks, the kernel, systemd and sshd.
const MIN_MEMORY_RESERVE: u64 = 256 * MIB;
/// Several times the 700 MB that the manager of the largest measured cluster needs.
const MAX_MEMORY_RESERVE: u64 = 4096 * MIB;

/// A tenth of the process IDs is reserved. Each container has a shim, and the smallest common `pid_max`, 32,768,
/// then leaves room for over 2,000 of them.
const PROCESS_DIVISOR: u64 = 10;
/// The daemon starts up to 512 threads for blocking work. As many again are for its helpers and the host.
const MIN_PROCESS_RESERVE: u64 = 1024;

/// A limit counts as reached within a twentieth of it, because usage is only sampled and varies between samples.
const MARGIN_DIVISOR: u64 = 20;

/// Returns the memory for all containers. A `chosen` reserve of zero means no limit, and one that is too large is
/// ignored.
pub(super) fn memory_limit(capacity: u64, chosen: Option<u64>) -> u64 {
    if capacity == UNLIMITED || chosen == Some(0) {
        return UNLIMITED;
    }
    let default = (capacity / MEMORY_DIVISOR).clamp(MIN_MEMORY_RESERVE, MAX_MEMORY_RESERVE);
    let chosen = chosen.filter(|chosen| *chosen <= max_memory_reserve(capacity));
    // By default, even a tiny host leaves three quarters to its containers.
    let reserve = chosen.unwrap_or(default.min(capacity / 4));
    // The kernel rounds to pages. Whole mebibytes are read back unchanged with any page size.
    (capacity - reserve) / MIB * MIB
}

/// Returns the largest reserve that an operator can choose. More is probably a mistake in the unit.
pub(super) fn max_memory_reserve(capacity: u64) -> u64 {
    capacity / 4 * 3
}

/// Returns the number of processes and threads for all containers, which is at least half of the capacity.
pub(super) fn process_limit(capacity: u64) -> u64 {
    if capacity == UNLIMITED {
        return UNLIMITED;
    }
    let reserve = (capacity / PROCESS_DIVISOR).max(MIN_PROCESS_RESERVE);
    capacity - reserve.min(capacity / 2)
}

/// Returns the highest usage that is safely below a limit.
pub(super) fn safe_usage(limit: u64) -> u64 {
    limit - limit / MARGIN_DIVISOR
}

pub(super) fn is_nearly_full(used: u64, limit: u64) -> bool {
    used > safe_usage(limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_memory_reserve_grows_with_the_host_within_bounds() {
        for (host, reserve) in [
            (512, 128),
            (1024, 256),
            (4096, 256),
            (20_480, 1024),
            (1 << 20, 4096),
        ] {
            assert_eq!(memory_limit(host * MIB, None), (host - reserve) * MIB, "{host}");
        }
        assert_eq!(memory_limit(UNLIMITED, None), UNLIMITED);
    }

    #[test]
    fn an_operator_chooses_the_memory_reserve() {
        let limit = |chosen: u64| memory_limit(4096 * MIB, Some(chosen * MIB));
        assert_eq!([64, 3072].map(limit), [4032 * MIB, 1024 * MIB]);
        assert_eq!(limit(0), UNLIMITED);
        assert_eq!(limit(3073), memory_limit(4096 * MIB, None));
    }

    #[test]
    fn the_process_reserve_grows_with_the_host() {
        for (host, limit) in [(512, 256), (4096, 3072), (32_768, 29_492), (UNLIMITED, UNLIMITED)] {
            assert_eq!(process_limit(host), limit, "{host}");
        }
    }

    proptest! {
        #[test]
        fn both_sides_always_get_a_share(capacity in 8 * MIB..1 << 50, chosen in prop::option::of(1..1_u64 << 50)) {
            prop_assert!((capacity / 4 - MIB..capacity).contains(&memory_limit(capacity, chosen)));
            prop_assert!((capacity / 2..capacity).contains(&process_limit(capacity)));
        }
    }
}
