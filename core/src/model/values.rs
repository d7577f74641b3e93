//! Ids, sizes, times and the other small values of which objects consist.

pub mod bytes;
pub mod calendar;
pub mod id;
pub mod key;
pub mod meta;
pub mod resources;
pub mod time;
