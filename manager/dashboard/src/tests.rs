//! Tests of the server over in-memory connections, with a fake manager behind it.

mod random_input;
mod requests;
mod rig;
mod sockets;
