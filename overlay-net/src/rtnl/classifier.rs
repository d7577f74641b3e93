//! Attaches eBPF classifiers to a link's `clsact` qdisc, where they run for each IPv4 packet.
//!
//! Used by the fast path, outside of plans: links work without them.

use std::os::fd::{AsRawFd as _, BorrowedFd};

use super::Result;
use super::dump::RouteSocket;
use super::request::{CREATE, EXCLUSIVE, REPLACE};
use crate::netlink::{Batch, Failure};

const RTM_NEWQDISC: u16 = 36;
const RTM_NEWTFILTER: u16 = 44;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
const TCA_BPF_FD: u16 = 6;
const TCA_BPF_NAME: u16 = 7;
const TCA_BPF_FLAGS: u16 = 8;
/// The program's return value decides what happens to the packet.
const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;
const TC_H_CLSACT: u32 = 0xffff_fff1;
const CLSACT_HANDLE: u32 = 0xffff_0000;
const INGRESS: u32 = 0xffff_fff2;
const EGRESS: u32 = 0xffff_fff3;
/// Priority 1, for IPv4 packets.
const INFO: u32 = 1 << 16 | 0x0800_u16.to_be() as u32;

/// The two programs of a link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Classifiers<'a> {
    /// The ingress program.
    pub(crate) enter: BorrowedFd<'a>,
    /// The egress program.
    pub(crate) leave: BorrowedFd<'a>,
}

impl RouteSocket {
    /// Attaches the programs to a link, replacing earlier ones. The link must have a `clsact` qdisc.
    pub(crate) fn attach_classifiers(
        &mut self,
        link: u32,
        programs: Classifiers<'_>,
    ) -> Result<Option<Failure>> {
        let mut batch = Batch::new();
        for (parent, name, program) in [
            (INGRESS, "enter", programs.enter),
            (EGRESS, "leave", programs.leave),
        ] {
            batch.message(
                RTM_NEWTFILTER,
                CREATE | REPLACE,
                &header(link, 1, parent, INFO),
                |m| {
                    m.text(TCA_KIND, "bpf").nest(TCA_OPTIONS, |options| {
                        options.u32_ne(TCA_BPF_FD, program.as_raw_fd().cast_unsigned());
                        options.text(TCA_BPF_NAME, name);
                        options.u32_ne(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT);
                    });
                },
            );
        }
        Ok(self.socket().send(&batch)?.into_iter().next())
    }
}

/// Appends a request that creates the `clsact` qdisc.
pub(super) fn add_clsact(batch: &mut Batch, link: u32) {
    let discipline = header(link, CLSACT_HANDLE, TC_H_CLSACT, 0);
    batch.message(RTM_NEWQDISC, CREATE | EXCLUSIVE, &discipline, |m| {
        m.text(TCA_KIND, "clsact");
    });
}

/// Encodes a `struct tcmsg`.
fn header(link: u32, handle: u32, parent: u32, info: u32) -> [u8; 20] {
    let mut header = [0; 20];
    let fields = [link, handle, parent, info];
    for (chunk, field) in header[4..].chunks_exact_mut(4).zip(fields) {
        chunk.copy_from_slice(&field.to_ne_bytes());
    }
    header
}
