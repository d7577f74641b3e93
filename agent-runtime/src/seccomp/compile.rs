//! Compiles a profile's applicable rules to a BPF program with libseccomp. Loads nothing into the kernel.

use std::io::{Read, Seek};
use std::sync::{Mutex, PoisonError};

use libseccomp::{ScmpAction, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall};
use rustix::fs::MemfdFlags;

use super::profile::{Action, Arch, ArgTest, Compare, KernelVersion, Profile, Rule};
use super::prologue::{self, Prologue};
use super::{Filter, SeccompError};
use crate::caps::CapabilitySet;

/// `BPF_MAXINSNS`.
const MAX_INSTRUCTIONS: usize = 4096;
/// libseccomp optimization level that arranges checks as a binary tree, which cuts load and run time to a
/// third.
const BINARY_TREE: u32 = 2;
const EPERM: u16 = 1;
const ENOSYS: u16 = 38;

/// Serializes libseccomp calls: on first use it probes the kernel and stores the result in unsynchronized
/// globals.
static LIBSECCOMP_LOCK: Mutex<()> = Mutex::new(());

/// Compiles the rules that apply to one container. Blocks for tens of milliseconds.
pub(super) fn compile(
    profile: &Profile,
    capabilities: CapabilitySet,
    native: Arch,
    kernel: KernelVersion,
) -> Result<Filter, SeccompError> {
    let _guard = LIBSECCOMP_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let architectures = profile.architectures(native);
    let mut context = ScmpFilterContext::new(to_scmp_action(profile.default_action))
        .map_err(library_error("create a filter"))?;
    for arch in &architectures {
        context
            .add_arch(prologue::library_arch(*arch))
            .map_err(library_error("add an architecture"))?;
    }
    context
        .set_ctl_optimize(BINARY_TREE)
        .map_err(library_error("arrange the filter as a tree"))?;
    let mut prologue = Prologue::new(&architectures);
    for rule in profile.rules_for(capabilities, native, kernel) {
        add_rule(&mut context, &mut prologue, profile, rule)?;
    }
    let mut program = prologue.program(needs_enosys_for_newer(profile.default_action));
    program.append(&mut export(&context)?);
    let filter = Filter::new(program, profile.load_flags);
    if filter.instructions() > MAX_INSTRUCTIONS {
        return Err(SeccompError::TooLarge {
            found: filter.instructions(),
            limit: MAX_INSTRUCTIONS,
        });
    }
    Ok(filter)
}

/// Returns whether calls newer than the profile need an explicit ENOSYS. They do not if the default action
/// allows them or already returns ENOSYS.
fn needs_enosys_for_newer(default: Action) -> bool {
    match default {
        Action::Allow | Action::Log | Action::Trace(_) | Action::Errno(ENOSYS) => false,
        Action::Errno(_) | Action::KillThread | Action::KillProcess | Action::Trap => true,
    }
}

fn add_rule(
    context: &mut ScmpFilterContext,
    prologue: &mut Prologue,
    profile: &Profile,
    rule: &Rule,
) -> Result<(), SeccompError> {
    for name in &rule.names {
        prologue.register(name);
        // libseccomp rejects a rule whose action equals the default.
        if rule.action == profile.default_action {
            continue;
        }
        match ScmpSyscall::from_name(name) {
            Ok(syscall) => add_call(context, rule, name, syscall)?,
            Err(_unknown) => add_newer(prologue, rule, name)?,
        }
    }
    Ok(())
}

/// Adds a system call that libseccomp does not know to the prologue, our own BPF code that runs first. A call
/// that is not in the prologue's table either is skipped, as in Docker, since this kernel or architecture
/// lacks it.
fn add_newer(prologue: &mut Prologue, rule: &Rule, name: &str) -> Result<(), SeccompError> {
    if !prologue.can_match(name) {
        return Ok(());
    }
    if !rule.args.is_empty() {
        return Err(SeccompError::Rule {
            syscall: name.to_owned(),
            reason: "its arguments can only be tested with a newer libseccomp than the installed one"
                .to_owned(),
        });
    }
    prologue.set_action(name, rule.action);
    Ok(())
}

fn add_call(
    context: &mut ScmpFilterContext,
    rule: &Rule,
    name: &str,
    syscall: ScmpSyscall,
) -> Result<(), SeccompError> {
    let action = to_scmp_action(rule.action);
    let tests: Vec<ScmpArgCompare> = rule.args.iter().map(to_scmp_compare).collect();
    let rule_error = |error: libseccomp::error::SeccompError| SeccompError::Rule {
        syscall: name.to_owned(),
        reason: error.to_string(),
    };
    // As in runc, multiple tests on the same argument are combined with OR instead of AND.
    let repeated = rule
        .args
        .iter()
        .enumerate()
        .any(|(at, one)| rule.args[..at].iter().any(|other| other.index == one.index));
    if repeated {
        for test in &tests {
            context
                .add_rule_conditional(action, syscall, &[*test])
                .map_err(rule_error)?;
        }
    } else if tests.is_empty() {
        context.add_rule(action, syscall).map_err(rule_error)?;
    } else {
        context
            .add_rule_conditional(action, syscall, &tests)
            .map_err(rule_error)?;
    }
    Ok(())
}

fn to_scmp_compare(test: &ArgTest) -> ScmpArgCompare {
    let operator = match test.compare {
        Compare::Ne => ScmpCompareOp::NotEqual,
        Compare::Lt => ScmpCompareOp::Less,
        Compare::Le => ScmpCompareOp::LessOrEqual,
        Compare::Eq => ScmpCompareOp::Equal,
        Compare::Ge => ScmpCompareOp::GreaterEqual,
        Compare::Gt => ScmpCompareOp::Greater,
        Compare::MaskedEq { mask } => ScmpCompareOp::MaskedEqual(mask),
    };
    ScmpArgCompare::new(test.index, operator, test.value)
}

fn to_scmp_action(action: Action) -> ScmpAction {
    match action {
        Action::Allow => ScmpAction::Allow,
        Action::Errno(errno) => ScmpAction::Errno(i32::from(errno)),
        Action::KillThread => ScmpAction::KillThread,
        Action::KillProcess => ScmpAction::KillProcess,
        Action::Trap => ScmpAction::Trap,
        Action::Trace(number) => ScmpAction::Trace(number),
        Action::Log => ScmpAction::Log,
    }
}

/// The errno for an action that specifies none.
pub(super) const DEFAULT_ERRNO: u16 = EPERM;

fn export(context: &ScmpFilterContext) -> Result<Vec<u8>, SeccompError> {
    let read_back = |source: std::io::Error| SeccompError::ReadBack { source };
    let memory =
        rustix::fs::memfd_create("seccomp", MemfdFlags::CLOEXEC).map_err(|errno| read_back(errno.into()))?;
    context
        .export_bpf(&memory)
        .map_err(library_error("write the program"))?;
    let mut file = std::fs::File::from(memory);
    file.rewind().map_err(read_back)?;
    let mut program = Vec::new();
    let bound = (2 * MAX_INSTRUCTIONS * Filter::INSTRUCTION_BYTES) as u64;
    file.take(bound).read_to_end(&mut program).map_err(read_back)?;
    Ok(program)
}

fn library_error(step: &'static str) -> impl Fn(libseccomp::error::SeccompError) -> SeccompError {
    move |source| SeccompError::Library { step, source }
}
