//! Conversions for the assignments and reports of a worker's session.
//!
//! Assignments are split into parts that each fit in one message. The worker reassembles them and applies
//! them only after the last part.

use super::{Malformed, codecs::OmitDefault, decode};
use crate::{limits, v1};
use prost::Message;
use shoal_core::data::volumes::writers::WriterLimits;
use shoal_core::plan::dispatcher::{Assignments, Position, TablesDiff, TaskAssignment, TaskReport};
use std::mem;

/// Maximum number of parts of one assignment. Ample for 100,000 tasks in full batches.
const MAX_PARTS: usize = 4096;

wire_struct!(TaskAssignment <=> v1::TaskAssignment {
    task,
    service_name,
    stack_name,
    spec,
    ports,
    networks,
    payloads,
    service_labels,
    hold <=> hold_ns,
    standalone <=> own,
    depends_on,
    data,
    awaits_report,
    writer_limits with OmitDefault,
    keeps_anonymous_volumes,
} with InLabels for service_lifecycle);

wire_struct!(WriterLimits <=> v1::WriterLimits {
    undeclared,
    is_single,
    stops_first,
});

wire_struct!(TaskReport <=> v1::TaskReport {
    task,
    status,
    wait,
});

/// Converts the reports of one message.
pub fn reports_from_wire(reports: Vec<v1::TaskReport>) -> Result<Vec<TaskReport>, Malformed> {
    decode(reports, "reports")
}

/// Splits assignments into messages of bounded size. The final one has `last` set.
pub fn split_assignments(assignments: Assignments) -> Vec<v1::Assignments> {
    let mut parts = PartsBuilder::new(v1::Assignments {
        full: assignments.prev.is_none(),
        prev: assignments.prev.map(Into::into),
        position: Some(assignments.position.into()),
        ..v1::Assignments::default()
    });
    for task in assignments.tasks {
        let task = v1::TaskAssignment::from(task);
        parts.reserve(task.encoded_len()).tasks.push(task);
    }
    for id in assignments.removed {
        let id = id.to_string();
        parts.reserve(id.len()).removed_tasks.push(id);
    }
    let tables = v1::TablesDiff::from(assignments.tables);
    if let Some(pools) = tables.pools {
        let part = parts.reserve_tables(pools.encoded_len());
        part.pools = Some(pools);
        part.data_path_port = tables.data_path_port;
    }
    for network in tables.networks {
        parts.reserve_tables(network.encoded_len()).networks.push(network);
    }
    for service in tables.services {
        parts.reserve_tables(service.encoded_len()).services.push(service);
    }
    for endpoint in tables.endpoints {
        parts
            .reserve_tables(endpoint.encoded_len())
            .endpoints
            .push(endpoint);
    }
    for node in tables.nodes {
        parts.reserve_tables(node.encoded_len()).nodes.push(node);
    }
    for place in tables.places {
        parts.reserve_tables(place.encoded_len()).places.push(place);
    }
    parts.finish()
}

/// The completed parts and the part being filled.
struct PartsBuilder {
    template: v1::Assignments,
    completed: Vec<v1::Assignments>,
    last: v1::Assignments,
    bytes: usize,
}

/// Maximum size of a field's tag and length prefix, for lengths below 2 MiB.
const FRAMING_BYTES: usize = 4;

impl PartsBuilder {
    fn new(template: v1::Assignments) -> Self {
        Self {
            last: template.clone(),
            template,
            completed: Vec::new(),
            bytes: 0,
        }
    }

    /// Returns a part with room for `bytes` more. An oversized item gets a part of its own.
    fn reserve(&mut self, bytes: usize) -> &mut v1::Assignments {
        let bytes = bytes + FRAMING_BYTES;
        if self.bytes > 0 && self.bytes + bytes > limits::BATCH_BYTES {
            self.completed
                .push(mem::replace(&mut self.last, self.template.clone()));
            self.bytes = 0;
        }
        self.bytes += bytes;
        &mut self.last
    }

    fn reserve_tables(&mut self, bytes: usize) -> &mut v1::TablesDiff {
        self.reserve(bytes).tables.get_or_insert_default()
    }

    fn finish(mut self) -> Vec<v1::Assignments> {
        self.last.last = true;
        self.completed.push(self.last);
        self.completed
    }
}

/// Reassembles the parts of one assignment.
#[derive(Debug, Default)]
pub struct AssignmentsJoiner {
    partial: Option<(Assignments, usize)>,
}

impl AssignmentsJoiner {
    /// Adds the next part. Returns the complete assignments after the last one.
    pub fn take(&mut self, part: v1::Assignments) -> Result<Option<Assignments>, Malformed> {
        let position: Position = decode(part.position, "position")?;
        let prev: Option<Position> = part.prev.map(Into::into);
        if part.full == prev.is_some() {
            return Err(Malformed::new(
                "prev",
                "must be set if and only if the assignment is incremental",
            ));
        }
        let (mut whole, parts) = self.partial.take().unwrap_or_else(|| {
            let empty = Assignments {
                prev,
                position,
                tasks: Vec::new(),
                removed: Vec::new(),
                tables: TablesDiff::default(),
            };
            (empty, 0)
        });
        if (whole.prev, whole.position) != (prev, position) {
            return Err(Malformed::new(
                "position",
                "another assignment began before this one ended",
            ));
        }
        if parts >= MAX_PARTS {
            return Err(Malformed::new(
                "last",
                format!("the assignment has more than {MAX_PARTS} parts"),
            ));
        }
        whole.tasks.append(&mut decode(part.tasks, "tasks")?);
        whole
            .removed
            .append(&mut decode(part.removed_tasks, "removed_tasks")?);
        if let Some(tables) = part.tables {
            let TablesDiff {
                pools,
                data_path_port,
                networks,
                services,
                endpoints,
                nodes,
                places,
            } = decode(tables, "tables")?;
            whole.tables.pools = pools.or(whole.tables.pools);
            whole.tables.data_path_port = data_path_port.or(whole.tables.data_path_port);
            whole.tables.networks.extend(networks);
            whole.tables.services.extend(services);
            whole.tables.endpoints.extend(endpoints);
            whole.tables.nodes.extend(nodes);
            whole.tables.places.extend(places);
        }
        if part.last {
            return Ok(Some(whole));
        }
        self.partial = Some((whole, parts + 1));
        Ok(None)
    }
}
