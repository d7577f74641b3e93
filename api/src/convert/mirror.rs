//! Conversions for mirrors.

use crate::v1;
use shoal_core::{
    data::mirror::{placement::Probe, record::Proposal},
    model::{CopyReport, CopyState, Generation, Handover, Mirror, MirrorCopy, MirrorPhase},
};

same_variants!(CopyState, v1::CopyState, Partial, Broken, Intact, Current);
same_variants!(
    MirrorPhase,
    v1::MirrorPhase,
    Preparing,
    Filling,
    Active,
    Emptying,
    Leaving,
    Released,
    Ended
);
same_variants!(Handover, v1::Handover, None, Stopping, Promoting);
same_variants!(
    Proposal,
    v1::MirrorProposal,
    Restart,
    Drop,
    Add,
    Promote,
    Yield,
    Replace,
    Advance,
    Abort,
    Discarded
);

wire_struct!(Mirror <=> v1::Mirror {
    id,
    data,
    number,
    size,
    generation,
    term,
    primary,
    standby,
    in_sync,
    synced_until,
    is_deposed,
    phase,
    handover,
    successor,
    target,
    unfit_since,
    retired,
    attested,
    error,
});

wire_struct!(Generation <=> v1::Generation {
    epoch,
    number,
});

wire_struct!(MirrorCopy <=> v1::MirrorCopy {
    node,
    side,
    added,
    report,
});

wire_struct!(CopyReport <=> v1::CopyReport {
    key,
    state,
    is_connected,
    is_serving,
    size,
    used_percent,
    progress,
    fault,
});

wire_struct!(Probe <=> v1::MirrorProbe {
    obstacle,
    free,
    used,
});
