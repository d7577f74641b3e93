//! BPF code that runs before libseccomp's program and handles calls newer than the profile or libseccomp.
//!
//! As in runc, a call numbered above the profile's highest fails with ENOSYS, so that programs fall back to
//! an older call instead of failing on EPERM. A call that the profile names but libseccomp does not know is
//! matched here by its number, which all architectures share since Linux 5.1, except for `uretprobe`.

use libseccomp::{ScmpArch, ScmpSyscall};

use super::profile::{Action, Arch};

/// System calls that libseccomp 2.5 does not know. Numbers of `include/uapi/asm-generic/unistd.h`.
const NEWER_SYSCALLS: [(&str, u32); 19] = [
    ("cachestat", 451),
    ("fchmodat2", 452),
    ("map_shadow_stack", 453),
    ("futex_wake", 454),
    ("futex_wait", 455),
    ("futex_requeue", 456),
    ("statmount", 457),
    ("listmount", 458),
    ("lsm_get_self_attr", 459),
    ("lsm_set_self_attr", 460),
    ("lsm_list_modules", 461),
    ("mseal", 462),
    ("setxattrat", 463),
    ("getxattrat", 464),
    ("listxattrat", 465),
    ("removexattrat", 466),
    ("open_tree_attr", 467),
    ("file_getattr", 468),
    ("file_setattr", 469),
];

/// The number of `uretprobe`, which only x86-64 has. Other architectures use it for other calls.
const URETPROBE: u32 = 335;

const X32_BIT: u32 = 0x4000_0000;
const ENOSYS: u32 = 38;

/// Offsets in `struct seccomp_data`.
const OFFSET_NR: u32 = 0;
const OFFSET_ARCH: u32 = 4;

/// Classic BPF operations, from `linux/bpf_common.h`.
pub(super) const LOAD_WORD: u16 = 0x20;
pub(super) const JUMP: u16 = 0x05;
pub(super) const JUMP_EQ: u16 = 0x15;
pub(super) const JUMP_GT: u16 = 0x25;
pub(super) const JUMP_SET: u16 = 0x45;
pub(super) const RETURN: u16 = 0x06;

/// Returns the number of a call that libseccomp does not know, if `arch` has the call.
pub(super) fn newer_syscall_number(name: &str, arch: Arch) -> Option<u32> {
    if name == "uretprobe" {
        return matches!(arch, Arch::X86_64 | Arch::X32).then_some(URETPROBE);
    }
    NEWER_SYSCALLS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, number)| *number)
}

/// The prologue's data for one architecture.
#[derive(Debug, Default)]
struct ArchChecks {
    actions: Vec<(u32, u32)>,
    highest: Option<u32>,
}

/// Accumulates the prologue while rules are added.
#[derive(Debug)]
pub(super) struct Prologue {
    blocks: Vec<(Arch, ArchChecks)>,
}

impl Prologue {
    pub(super) fn new(architectures: &[Arch]) -> Self {
        Self {
            blocks: architectures
                .iter()
                .map(|arch| (*arch, ArchChecks::default()))
                .collect(),
        }
    }

    /// Records that the profile names this call, raising the highest known number of each architecture that
    /// has it.
    pub(super) fn register(&mut self, name: &str) {
        for (arch, block) in &mut self.blocks {
            let number = newer_syscall_number(name, *arch).or_else(|| syscall_number(name, *arch));
            block.highest = block.highest.max(number);
        }
    }

    /// Returns whether the prologue can match this call on any of its architectures.
    pub(super) fn can_match(&self, name: &str) -> bool {
        let mut architectures = self.blocks.iter().map(|(arch, _)| *arch);
        architectures.any(|arch| newer_syscall_number(name, arch).is_some())
    }

    /// Sets the action for a call that libseccomp does not know. The first rule wins.
    pub(super) fn set_action(&mut self, name: &str, action: Action) {
        for (arch, block) in &mut self.blocks {
            if let Some(number) = newer_syscall_number(name, *arch)
                && !block.actions.iter().any(|(known, _)| *known == number)
            {
                block.actions.push((number, action_value(action)));
            }
        }
    }

    /// Returns the instructions, which fall through to the main program. With `refuse_newer`, calls above the
    /// highest known number return ENOSYS.
    pub(super) fn program(&self, refuse_newer: bool) -> Vec<u8> {
        let mut program = Vec::new();
        for audit in [AUDIT_X86_64, AUDIT_X86, AUDIT_AARCH64, AUDIT_ARM] {
            let body = self.body(audit, refuse_newer);
            if body.is_empty() {
                continue;
            }
            // Other architectures skip the body. Use a long jump, so that the body is not limited to the 255
            // instructions of a conditional jump.
            program.push(instruction(LOAD_WORD, 0, 0, OFFSET_ARCH));
            program.push(instruction(JUMP_EQ, 1, 0, audit));
            program.push(instruction(JUMP, 0, 0, count(&body)));
            program.extend(body);
        }
        program.concat()
    }

    fn body(&self, audit: u32, refuse_newer: bool) -> Vec<[u8; 8]> {
        let checks_for = |target: Arch| {
            let block = self.blocks.iter().find(|(arch, _)| *arch == target);
            block.map_or_else(Vec::new, |(arch, block)| block.checks(*arch, refuse_newer))
        };
        let mut body = match audit {
            AUDIT_X86_64 => {
                let native = checks_for(Arch::X86_64);
                let x32 = checks_for(Arch::X32);
                if native.is_empty() && x32.is_empty() {
                    return Vec::new();
                }
                // x32 has the same audit architecture as x86-64 and sets a bit in the call number. Its checks
                // follow the native ones.
                let mut both = vec![
                    instruction(JUMP_SET, 0, 1, X32_BIT),
                    instruction(JUMP, 0, 0, count(&native) + 1),
                ];
                both.extend(native);
                both.push(instruction(JUMP, 0, 0, count(&x32)));
                both.extend(x32);
                both
            }
            AUDIT_X86 => checks_for(Arch::X86),
            AUDIT_AARCH64 => checks_for(Arch::Aarch64),
            _ => checks_for(Arch::Arm),
        };
        if !body.is_empty() {
            body.insert(0, instruction(LOAD_WORD, 0, 0, OFFSET_NR));
        }
        body
    }
}

impl ArchChecks {
    fn checks(&self, arch: Arch, refuse_newer: bool) -> Vec<[u8; 8]> {
        let bit = if arch == Arch::X32 { X32_BIT } else { 0 };
        let mut checks = Vec::new();
        for (number, value) in &self.actions {
            checks.push(instruction(JUMP_EQ, 0, 1, number | bit));
            checks.push(instruction(RETURN, 0, 0, *value));
        }
        if let (Some(highest), true) = (self.highest, refuse_newer) {
            checks.push(instruction(JUMP_GT, 0, 1, highest | bit));
            checks.push(instruction(RETURN, 0, 0, RET_ERRNO | ENOSYS));
        }
        checks
    }
}

const AUDIT_X86_64: u32 = 0xc000_003e;
const AUDIT_X86: u32 = 0x4000_0003;
const AUDIT_AARCH64: u32 = 0xc000_00b7;
const AUDIT_ARM: u32 = 0x4000_0028;

const RET_ERRNO: u32 = 0x0005_0000;

/// Returns the `SECCOMP_RET_*` value of an action.
pub(super) fn action_value(action: Action) -> u32 {
    match action {
        Action::Allow => 0x7fff_0000,
        Action::Errno(errno) => RET_ERRNO | u32::from(errno),
        Action::KillThread => 0,
        Action::KillProcess => 0x8000_0000,
        Action::Trap => 0x0003_0000,
        Action::Trace(number) => 0x7ff0_0000 | u32::from(number),
        Action::Log => 0x7ffc_0000,
    }
}

/// Returns the call's number on `arch`, if it exists there. libseccomp returns negative numbers for missing
/// calls and sets `X32_BIT` for x32.
fn syscall_number(name: &str, arch: Arch) -> Option<u32> {
    let raw = ScmpSyscall::from_name_by_arch(name, library_arch(arch))
        .ok()?
        .as_raw_syscall();
    u32::try_from(raw).ok().map(|number| number & !X32_BIT)
}

pub(super) fn library_arch(arch: Arch) -> ScmpArch {
    match arch {
        Arch::X86_64 => ScmpArch::X8664,
        Arch::X86 => ScmpArch::X86,
        Arch::X32 => ScmpArch::X32,
        Arch::Aarch64 => ScmpArch::Aarch64,
        Arch::Arm => ScmpArch::Arm,
    }
}

fn instruction(code: u16, if_true: u8, if_false: u8, k: u32) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes[..2].copy_from_slice(&code.to_ne_bytes());
    bytes[2] = if_true;
    bytes[3] = if_false;
    bytes[4..].copy_from_slice(&k.to_ne_bytes());
    bytes
}

fn count(instructions: &[[u8; 8]]) -> u32 {
    u32::try_from(instructions.len()).unwrap_or(u32::MAX)
}
