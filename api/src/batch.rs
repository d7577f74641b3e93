//! Splits a list into batches of bounded size.
//!
//! Servers use it for every list and snapshot. Items are produced lazily, so only one batch is in memory at a
//! time.

use crate::limits::{BATCH_BYTES, BATCH_OBJECTS};
pub use prost::Message as BatchItem;

/// An iterator that groups items into batches that fit in one message.
#[derive(Debug)]
pub struct Batches<I: Iterator> {
    items: I,
    pending: Option<I::Item>,
}

impl<I: Iterator<Item: BatchItem>> Batches<I> {
    pub fn new(items: I) -> Self {
        Self { items, pending: None }
    }
}

impl<I: Iterator<Item: BatchItem>> Iterator for Batches<I> {
    type Item = Vec<I::Item>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(item) = self.pending.take().or_else(|| self.items.next()) {
            let size = item.encoded_len();
            let full = batch.len() >= BATCH_OBJECTS || bytes + size > BATCH_BYTES;
            if full && !batch.is_empty() {
                self.pending = Some(item);
                break;
            }
            bytes += size;
            batch.push(item);
        }
        (!batch.is_empty()).then_some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::StringList;

    #[test]
    fn batches_are_bounded_by_count_and_size() {
        let item = |bytes: usize| StringList {
            values: vec!["x".repeat(bytes)],
        };
        for (sizes, expect) in [
            (vec![10; 1200], vec![500, 500, 200]),
            (vec![BATCH_BYTES / 2; 3], vec![1, 1, 1]),
            (vec![BATCH_BYTES / 3; 4], vec![2, 2]),
            (vec![2 * BATCH_BYTES, 1], vec![1, 1]),
            (vec![], vec![]),
        ] {
            let lengths: Vec<_> = Batches::new(sizes.iter().map(|size| item(*size)))
                .map(|batch| batch.len())
                .collect();
            assert_eq!(lengths, expect, "{} items", sizes.len());
        }
    }
}
