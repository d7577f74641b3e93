//! Selects the newest calls that match a query from records in any order, and keeps each call's last result.

use super::{OK, RESULTS};
use shoal_api::{
    audit::MAX_RECORDS,
    v1::{AuditQuery, AuditRecord},
};
use std::collections::BTreeMap;

/// Maximum number of calls in memory. It exceeds a page, because a later result can exclude a call that has matched.
const MAX_CANDIDATES: usize = 20_000;

pub(super) struct Selection {
    query: AuditQuery,
    calls: BTreeMap<(i64, String), AuditRecord>,
}

impl Selection {
    pub(super) fn new(mut query: AuditQuery) -> Self {
        query.call.make_ascii_lowercase();
        query.limit = if query.limit == 0 {
            MAX_RECORDS
        } else {
            query.limit.min(MAX_RECORDS)
        };
        Self {
            query,
            calls: BTreeMap::new(),
        }
    }

    /// Adds a record. If the query selects a result, the records of each call must be added in their order.
    pub(super) fn add(&mut self, record: AuditRecord) {
        let rank = |record: &AuditRecord| RESULTS.iter().position(|result| *result == record.result);
        let key = (record.wall, record.id.clone());
        let newest = self
            .calls
            .remove(&key)
            .filter(|known| rank(known) > rank(&record))
            .unwrap_or(record);
        if self.matches(&newest) {
            self.calls.insert(key, newest);
        }
        let capacity = if self.query.result.is_empty() {
            self.query.limit as usize
        } else {
            MAX_CANDIDATES
        };
        if self.calls.len() > capacity {
            self.calls.pop_first();
        }
    }

    /// Returns the calls, oldest first.
    pub(super) fn finish(self) -> Vec<AuditRecord> {
        let surplus = self.calls.len().saturating_sub(self.query.limit as usize);
        self.calls.into_values().skip(surplus).collect()
    }

    fn matches(&self, record: &AuditRecord) -> bool {
        let AuditQuery {
            since,
            until,
            user,
            call,
            object,
            result,
            limit: _,
        } = &self.query;
        (since.unwrap_or(i64::MIN)..until.unwrap_or(i64::MAX)).contains(&record.wall)
            && (user.is_empty() || *user == record.user)
            && (result.is_empty() || *result == record.result)
            && (record.object.contains(object)
                || (record.result == OK && record.call.ends_with("Stack") && record.details.contains(object)))
            && record.call.to_ascii_lowercase().contains(call)
    }
}
