//! API versions and size limits of messages.
//!
//! Every client and server sets `max_decoding_message_size`, so that memory use per message is bounded.

/// The newest API version that this build supports.
pub const API_VERSION: u32 = 1;

/// The oldest API version that this build supports.
pub const MIN_API_VERSION: u32 = 1;

/// Maximum message size: four times the state machine's 4 MiB limit for a transaction, to allow for overhead.
/// A whole stack or its response fits; lists and assignments are split.
pub const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// Size at which a batch (of a list, snapshot or assignment) is closed. Well below the maximum, so that one
/// large object still fits.
pub const BATCH_BYTES: usize = 1 << 20;

/// Maximum number of objects in a batch, small enough that the first response arrives quickly.
pub const BATCH_OBJECTS: usize = 500;

/// Size of one chunk of a log, exec or archive stream: the capacity of a pipe.
pub const CHUNK_BYTES: usize = 64 << 10;

/// Chunks buffered per stream and direction before the sender blocks. 1 MiB is enough to cover a link's
/// latency.
pub const STREAM_CHUNKS: usize = 16;
