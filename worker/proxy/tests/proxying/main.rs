//! Runs `shoal-http` on the loopback device, between raw sockets or curl and a scripted task.

mod bad_input;
mod changes;
mod options;
mod rig;
mod routes;
