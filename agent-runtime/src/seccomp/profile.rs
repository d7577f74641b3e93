//! The seccomp profile model, and selection of the rules that apply to a container.
//!
//! The model follows Docker's format: each rule has system calls, argument tests and an action, and may
//! depend on capabilities, architecture and kernel version.

use serde::Serialize;

use crate::caps::CapabilitySet;

/// Supported architectures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Arch {
    /// 64-bit x86.
    X86_64,
    /// 32-bit x86 programs on a 64-bit kernel.
    X86,
    /// The x32 ABI.
    X32,
    /// 64-bit ARM.
    Aarch64,
    /// 32-bit ARM programs on a 64-bit kernel.
    Arm,
}

impl Arch {
    /// Returns the build's architecture, if it is supported.
    pub fn native() -> Option<Self> {
        match std::env::consts::ARCH {
            "x86_64" => Some(Self::X86_64),
            "aarch64" => Some(Self::Aarch64),
            _ => None,
        }
    }

    /// Returns the name used in the `arches` conditions of Docker's profiles.
    pub fn docker_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::X86 => "x86",
            Self::X32 => "x32",
            Self::Aarch64 => "arm64",
            Self::Arm => "arm",
        }
    }

    /// Returns the other ABIs that this architecture can run, as listed in Docker's default profile.
    pub fn sub_architectures(self) -> &'static [Self] {
        match self {
            Self::X86_64 => &[Self::X86, Self::X32],
            Self::Aarch64 => &[Self::Arm],
            Self::X86 | Self::X32 | Self::Arm => &[],
        }
    }
}

/// A kernel's major and minor version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct KernelVersion {
    /// The major version.
    pub major: u32,
    /// The minor version.
    pub minor: u32,
}

impl KernelVersion {
    /// Parses the start of a release such as `6.1.0-18-amd64`.
    pub fn parse(release: &str) -> Option<Self> {
        let mut numbers = release.trim().splitn(3, '.');
        let major = numbers.next()?.parse().ok()?;
        let rest = numbers.next()?;
        let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let minor = rest[..end].parse().ok()?;
        Some(Self { major, minor })
    }
}

/// The action taken for a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Action {
    /// Allow the call.
    Allow,
    /// Fail the call with this errno.
    Errno(u16),
    /// Kill the thread.
    KillThread,
    /// Kill the process.
    KillProcess,
    /// Send SIGSYS.
    Trap,
    /// Notify a tracer, passing this value.
    Trace(u16),
    /// Allow and log the call.
    Log,
}

/// A comparison operator for an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Compare {
    /// Not equal.
    Ne,
    /// Less than.
    Lt,
    /// Less than or equal.
    Le,
    /// Equal.
    Eq,
    /// Greater than or equal.
    Ge,
    /// Greater than.
    Gt,
    /// Equal after masking.
    MaskedEq {
        /// The bits to compare.
        mask: u64,
    },
}

/// A test on one argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ArgTest {
    /// The argument's index, from 0 to 5.
    pub index: u32,
    /// The operator.
    pub compare: Compare,
    /// The value to compare with.
    pub value: u64,
}

/// Conditions under which a rule applies. Empty conditions always match.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Conditions {
    /// Capabilities that the container must all have.
    pub with: CapabilitySet,
    /// Capabilities of which the container must have none.
    pub without: CapabilitySet,
    /// Host architectures to match, by Docker's names. Empty matches any.
    pub arches: Vec<String>,
    /// Host architectures to exclude.
    pub not_arches: Vec<String>,
    /// Minimum kernel version.
    pub min_kernel: Option<KernelVersion>,
}

impl Conditions {
    fn matches(&self, capabilities: CapabilitySet, native: Arch, kernel: KernelVersion) -> bool {
        let native_name = native.docker_name();
        self.with.without(capabilities) == CapabilitySet::EMPTY
            && self.without.without(capabilities) == self.without
            && (self.arches.is_empty() || self.arches.iter().any(|arch| arch == native_name))
            && !self.not_arches.iter().any(|arch| arch == native_name)
            && self.min_kernel.is_none_or(|min| kernel >= min)
    }
}

/// A rule: the action applies to each named call whose arguments pass the tests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Rule {
    /// System call names. Unknown names are skipped.
    pub names: Vec<String>,
    /// The action to take.
    pub action: Action,
    /// Tests on arguments.
    pub args: Vec<ArgTest>,
    /// Conditions under which the rule applies.
    pub conditions: Conditions,
}

/// The architectures that a filter covers in addition to the native one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) enum Coverage {
    /// Additional architectures for each native one (Docker's `archMap`).
    ByMachine(Vec<(Arch, Vec<Arch>)>),
    /// A fixed list.
    List(Vec<Arch>),
}

/// A seccomp profile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Profile {
    /// The action for calls that match no rule.
    pub default_action: Action,
    /// The covered architectures.
    pub(super) coverage: Coverage,
    /// Flags to load the filter with.
    pub load_flags: u32,
    /// The rules.
    pub rules: Vec<Rule>,
}

impl Profile {
    /// Returns the rules that apply to a container.
    pub fn rules_for(
        &self,
        capabilities: CapabilitySet,
        native: Arch,
        kernel: KernelVersion,
    ) -> impl Iterator<Item = &Rule> {
        self.rules
            .iter()
            .filter(move |rule| rule.conditions.matches(capabilities, native, kernel))
    }

    /// Returns the covered architectures, the native one first.
    pub fn architectures(&self, native: Arch) -> Vec<Arch> {
        let others: &[Arch] = match &self.coverage {
            Coverage::List(list) => list,
            Coverage::ByMachine(map) => map
                .iter()
                .find(|(machine, _)| *machine == native)
                .map_or(&[], |(_, others)| others),
        };
        let mut all = vec![native];
        for arch in others {
            if !all.contains(arch) {
                all.push(*arch);
            }
        }
        all
    }
}
