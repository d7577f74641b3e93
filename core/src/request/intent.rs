//! States what each kind of request is for. The review of a request depends on that, so a new kind does not compile without it.

use super::{AutomationChange, Request};
use crate::review::Intent;

impl Request {
    pub fn intent(&self) -> Intent<'_> {
        match self {
            Self::Gated { request, .. }
            | Self::WithMirrors { request, .. }
            | Self::AsNode { request, .. }
            | Self::AsUser { request, .. } => request.intent(),
            Self::DeployStack { spec, .. } => Intent::Deploy {
                stack: &spec.name,
                file: spec,
                left_out: None,
            },
            Self::DeployProject { spec, options } => Intent::Deploy {
                stack: &spec.name,
                file: spec,
                left_out: Some(&options.skipped),
            },
            Self::RollbackStack { reference, .. } => Intent::RollBackStack(reference),
            Self::CreateService { .. } | Self::UpdateService { .. } => Intent::Edit,
            Self::RollbackService { .. } | Self::RestorePreviousSpec { .. } => Intent::RollBackService,
            Self::RemoveService { .. } | Self::RemoveStack { .. } | Self::TakeDown { .. } => Intent::Remove,
            Self::ScaleServices { .. }
            | Self::ChangeServices { .. }
            | Self::RunService { .. }
            | Self::ChangeAutomation(AutomationChange::Job { .. } | AutomationChange::Rebalance { .. }) => {
                Intent::Operate
            }
            Self::UpdatePayload { .. } | Self::UpdateNode { .. } => Intent::Indirect,
            Self::CreateContainer { .. }
            | Self::ChangeContainer { .. }
            | Self::ImportContainers(_)
            | Self::ContinueChanges
            | Self::PauseUpdate { .. }
            | Self::CreateNetwork { .. }
            | Self::RemoveNetwork { .. }
            | Self::CreatePayload { .. }
            | Self::RemovePayload { .. }
            | Self::RemoveNode { .. }
            | Self::UpdateCluster { .. }
            | Self::RecordClusterBackup { .. }
            | Self::ResumeCluster
            | Self::FinalizeUpgrade
            | Self::Bootstrap { .. }
            | Self::AddNode { .. }
            | Self::RecordKey { .. }
            | Self::Announce { .. }
            | Self::Retire { .. }
            | Self::RotateJoinToken { .. }
            | Self::RotateUnlockKey
            | Self::ChangeTrust(_)
            | Self::ChangeUser(_)
            | Self::ChangeBackupStore(_)
            | Self::ChangeAlert { .. }
            | Self::ChangeQuota { .. }
            | Self::ChangeVolumes(_)
            | Self::ChangeMirror { .. }
            | Self::ChangeRouting(_)
            | Self::ChangeAutomation(AutomationChange::Scale { .. })
            | Self::ConvertCluster { .. } => Intent::Literal,
        }
    }
}
