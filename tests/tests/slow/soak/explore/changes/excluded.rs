//! The writing RPCs that no step makes, each with its reason. `cargo xtask tidy` reads this list.

#[rustfmt::skip]
const EXCLUDED: &[(&str, &[&str])] = &[
    ("It changes which nodes form the cluster, so the observer could not compare it with its earlier state.", &[
        "Bootstrap/Init", "Bootstrap/Join", "Bootstrap/Leave", "Bootstrap/Recover", "Bootstrap/Restore", "Bootstrap/Rejoin",
        "Bootstrap/Unlock", "Ca/Join", "Control/RemoveNode", "ClusterBackups/Resume", "Containers/ImportContainers",
    ]),
    ("It only issues or replaces a key or a credential.", &[
        "Ca/IssueAdmin", "Ca/ReadmitUser", "Ca/RotateRoot", "Ca/CreateJoinToken", "Control/RotateUnlockKey", "Local/NetworkKeyChange",
        "Users/CreateLoginCode", "Users/Invite", "Users/Login", "Users/Logout",
    ]),
    ("It only reads, and is recorded because what it reads is confidential.", &[
        "Control/GetUnlockKey", "Control/GetCluster", "ClusterBackups/Export", "Backups/GetRepository", "Local/ForwardPort",
        "Local/ContainerPathRead", "Local/ContainerExport",
    ]),
    ("It is a part of another command, or of the nodes' own work, and has no command of its own.", &[
        "Local/ImageCopy", "Local/ImageRelease", "Local/ProjectFilesRetain", "Local/TrashRestore", "Local/VolumeKeep", "Local/ContainerKill",
        "Local/ContainerStop", "Local/ContainerLimit", "Local/ContainerExec", "Local/EventRecord",
    ]),
    ("It needs a registry, a key for signatures or a certificate authority, which the testbed lacks.", &[
        "Local/ImagePull", "Local/ImagePush", "Images/KeepLogin", "Ca/ApproveImages", "Routing/RenewCertificate",
    ]),
    ("It needs a node that has failed or lost data, and these rounds have no faults.", &[
        "Volumes/ForgetVolume", "Volumes/RecoverVolumes", "Volumes/RecoverVolumesAt", "Local/MissingDataResolve",
    ]),
    ("It acts on work in progress, and the observer compares states of rest.", &[
        "Control/PauseUpdate", "Routing/Promote", "Volumes/CancelOperations",
    ]),
    ("It needs a kernel with DRBD.", &["Mirrors/ChangeMirror"]),
    ("It needs a cluster of the previous release.", &["Control/FinalizeUpgrade"]),
    ("It only adds a copy of the cluster's state to a store.", &["ClusterBackups/BackUp"]),
    ("Only Docker's API makes it, which has no report.", &["Containers/ConnectContainer", "Containers/DisconnectContainer"]),
];

#[test]
fn no_step_makes_an_excluded_call() {
    for call in super::STEPS.iter().flat_map(|step| step.calls) {
        assert_eq!(EXCLUDED.iter().find(|(_, calls)| calls.contains(call)), None);
    }
}
