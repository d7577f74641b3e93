//! Fuzzes input from the network and the TUN device. Nothing may panic, and coalescing never increases the
//! number of packets.

use shoal_wireguard::fuzzing::FuzzDevice;

/// Called by the fuzz target, and with random input by `tests/fuzz.rs`. The first byte selects the entry
/// point.
pub(crate) fn wire(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else {
        return;
    };
    let mut device = FuzzDevice::new().expect("a device without a link");
    match kind % 4 {
        0 => device.handshake(bytes),
        1 => device.datagrams(bytes, usize::from(*kind) + 16),
        2 => drop(device.read(bytes)),
        _ => {
            let packets: Vec<&[u8]> = bytes.chunks(usize::from(*kind) + 20).collect();
            assert!(device.packets(&packets) <= packets.len());
        }
    }
}
