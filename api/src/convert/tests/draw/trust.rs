//! Generates rotations of the root CA, limited join tokens and approved images.

use super::ValueGen;
use rand::Rng;
use shoal_core::model::{ApprovedImage, JoinTicket, Role, RootRotation, RotationPhase, Trust};

impl ValueGen {
    pub(super) fn trust(&mut self) -> Trust {
        Trust {
            root_step: self.number(),
            rotation: self.maybe(|d| RootRotation {
                phase: d.pick(&[
                    RotationPhase::Trusting,
                    RotationPhase::Reissuing,
                    RotationPhase::Retiring,
                ]),
                other_root: d.text(),
                sealed_key: d.text().into_bytes(),
                skips_down: d.random.random(),
                started_at: d.wall(),
            }),
            tickets: self.list(|d| JoinTicket {
                digest: d.random.random(),
                role: d.pick(&[Role::Worker, Role::Manager]),
                expires_at: d.wall(),
                is_single_use: d.random.random(),
                used_by: d.maybe(|d| d.random.random()),
            }),
            images: self.list(|d| ApprovedImage {
                name: d.text(),
                digest: d.text(),
            }),
        }
    }
}
