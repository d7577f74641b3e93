//! The findings of a review, and the gate that refuses a request because of them.

use crate::request::rejection::{Rejection, RejectionCode};
use std::collections::BTreeSet;

/// Maximum number of findings that a rejection quotes. It travels in a header, whose size is limited.
const MAX_QUOTED: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The result is as requested, but may be surprising.
    Note,
    /// The result is probably not intended.
    Warning,
    /// The stack loses data, backups, a route or a protection, or something runs that must not.
    Loss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingCode {
    /// A mount shows empty or other data in place of filled data.
    DataReplaced,
    /// A service no longer mounts filled data that it wrote to.
    DataUnmounted,
    /// An anonymous volume is deleted with files that its task wrote.
    DataDiscarded,
    /// A volume is deleted, and no trash can keep it.
    DeletedForGood,
    /// The files of a database server get another writer.
    DatabaseShared,
    /// Data gets another secret than the generated one that it was written with.
    SecretReplaced,
    BackupsEnded,
    RetentionShortened,
    RouteRemoved,
    /// More clients can reach a path.
    RouteUnprotected,
    /// More clients can reach a port.
    PortOpened,
    /// A job runs because its schedule was removed.
    UnscheduledRun,
    /// The stack's name belongs to another project.
    OtherProject,
    /// The shell replaces a value in the file of a target's variables.
    VariableOverridden,
    /// A job runs again, although the request is about something else.
    JobNotRepeated,
    /// The replicas of a service must leave their node, and no other can take them.
    ServiceStops,
    /// A deploy leaves a service on its earlier release.
    ServiceLeftOut,
    /// The cluster cannot keep a setting while its stack or job is removed.
    SettingForgotten,
    /// A volume is deleted only when its node returns.
    DeletionDelayed,
    /// Data stays on a node that leaves the cluster.
    DataAbandoned,
    /// Files end with their container.
    FilesTemporary,
    /// A volume starts empty, although Docker or a backup has files for it.
    StartsEmpty,
    /// Data is mounted at another path, although the program and its settings are unchanged.
    MountMoved,
    /// Tasks that mount the same name see different files.
    DataSplit,
    SecondWriter,
    /// A user gives a generated secret another value, which its data does not know.
    SecretRotated,
    /// A kept anonymous volume hides the files of a new image.
    FilesHidden,
    NotBackedUp,
    /// Tasks cannot run where they must.
    Placement,
    RouteBypassed,
    UnreadableFile,
    /// A setting cannot have its intended effect.
    IneffectiveSetting,
    /// An administrator takes a stack beyond its quota. An operator is refused instead.
    QuotaExceeded,
    /// The findings were lost with the first response to a request.
    ReviewLost,
    /// Data stays on its node without a service.
    DataUnused,
    /// An anonymous volume will tie its service to a node.
    TiedToNode,
    UnpinnedImage,
    /// A setting from before a removal still applies.
    Remembered,
    /// A setting works differently than in other tools.
    Remark,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub code: FindingCode,
    /// That of the code, unless the request names this result.
    pub level: Level,
    /// The name of the service, data or route.
    pub subject: String,
    /// A sentence that needs no context, with the remedy if there is one.
    pub message: String,
}

/// The effects for which a request is refused. By default there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gate {
    /// The lowest level that is refused.
    pub refuses: Option<Level>,
    /// The code's name and the subject of each finding that the user has confirmed.
    pub accepted: BTreeSet<(String, String)>,
    /// The newest entry format whose settings the client knows, if it has sent a whole spec. It may drop no newer setting.
    pub client_format: Option<u32>,
}

impl FindingCode {
    /// Returns the name by which programs recognise the finding.
    pub fn name(self) -> &'static str {
        self.row().0
    }

    pub fn level(self) -> Level {
        self.row().1
    }

    pub fn about(self, subject: impl Into<String>, message: impl Into<String>) -> Finding {
        Finding {
            code: self,
            level: self.level(),
            subject: subject.into(),
            message: message.into(),
        }
    }

    fn row(self) -> (&'static str, Level) {
        match self {
            Self::DataReplaced => ("data-replaced", Level::Loss),
            Self::DataUnmounted => ("data-unmounted", Level::Loss),
            Self::DataDiscarded => ("data-discarded", Level::Loss),
            Self::DeletedForGood => ("deleted-for-good", Level::Loss),
            Self::DatabaseShared => ("database-shared", Level::Loss),
            Self::SecretReplaced => ("secret-replaced", Level::Loss),
            Self::BackupsEnded => ("backups-ended", Level::Loss),
            Self::RetentionShortened => ("retention-shortened", Level::Loss),
            Self::RouteRemoved => ("route-removed", Level::Loss),
            Self::RouteUnprotected => ("route-unprotected", Level::Loss),
            Self::PortOpened => ("port-opened", Level::Loss),
            Self::UnscheduledRun => ("unscheduled-run", Level::Loss),
            Self::OtherProject => ("other-project", Level::Loss),
            Self::VariableOverridden => ("variable-overridden", Level::Loss),
            Self::JobNotRepeated => ("job-not-repeated", Level::Note),
            Self::ServiceStops => ("service-stops", Level::Warning),
            Self::ServiceLeftOut => ("service-left-out", Level::Warning),
            Self::SettingForgotten => ("setting-forgotten", Level::Warning),
            Self::DeletionDelayed => ("deletion-delayed", Level::Warning),
            Self::DataAbandoned => ("data-abandoned", Level::Warning),
            Self::FilesTemporary => ("files-temporary", Level::Warning),
            Self::StartsEmpty => ("starts-empty", Level::Warning),
            Self::MountMoved => ("mount-moved", Level::Warning),
            Self::DataSplit => ("data-split", Level::Warning),
            Self::SecondWriter => ("second-writer", Level::Warning),
            Self::SecretRotated => ("secret-rotated", Level::Warning),
            Self::FilesHidden => ("files-hidden", Level::Warning),
            Self::NotBackedUp => ("not-backed-up", Level::Warning),
            Self::Placement => ("placement", Level::Warning),
            Self::RouteBypassed => ("route-bypassed", Level::Warning),
            Self::UnreadableFile => ("unreadable-file", Level::Warning),
            Self::IneffectiveSetting => ("ineffective-setting", Level::Warning),
            Self::QuotaExceeded => ("quota-exceeded", Level::Warning),
            Self::ReviewLost => ("review-lost", Level::Warning),
            Self::DataUnused => ("data-unused", Level::Note),
            Self::TiedToNode => ("tied-to-node", Level::Note),
            Self::UnpinnedImage => ("unpinned-image", Level::Note),
            Self::Remembered => ("remembered", Level::Note),
            Self::Remark => ("remark", Level::Note),
        }
    }
}

impl Finding {
    pub fn messages(findings: impl IntoIterator<Item = Self>) -> Vec<String> {
        findings.into_iter().map(|finding| finding.message).collect()
    }
}

impl Gate {
    /// Returns the gate of a client that knows the settings of this entry format, and refuses no finding.
    pub fn of_client(format: u32) -> Self {
        Self {
            client_format: Some(format),
            ..Self::default()
        }
    }

    /// Returns the gate that refuses what either of the two refuses, unless the user has accepted it.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        self.refuses = self.refuses.into_iter().chain(other.refuses).min();
        self.accepted.extend(other.accepted.iter().cloned());
        self.client_format = self.client_format.or(other.client_format);
        self
    }

    pub fn refuses(&self, finding: &Finding) -> bool {
        self.refuses.is_some_and(|level| finding.level >= level)
            && !self
                .accepted
                .contains(&(finding.code.name().to_owned(), finding.subject.clone()))
    }

    pub fn check(&self, findings: &[Finding]) -> Result<(), Rejection> {
        let refused = findings.iter().filter(|finding| self.refuses(finding));
        let quoted = Finding::messages(refused.take(MAX_QUOTED).cloned());
        if quoted.is_empty() {
            return Ok(());
        }
        let message = format!("the review refuses this change: {}", quoted.join("; "));
        Err(Rejection::new(RejectionCode::Unconfirmed, message).with_hint("nothing was changed"))
    }
}
