//! Builds the `dtask_changes` row that lists a transaction's events for event streams. Change
//! numbers are the same on all nodes, so a stream can resume on any of them.

use dtask_core::state::outbox::{HistoryBatch, RunRow, TaskRow};
use dtask_core::wire::task::status;
use dtask_proto::v1;
use prost::Message as _;

use crate::read::ChangeEvents;

/// The number of changes whose events are kept: minutes on a busy cluster, or a few megabytes.
pub(super) const KEPT: u64 = 100_000;

/// The events of a batch, or `None` if it only rewrites rows and does not move the cursor.
pub(super) fn of(batch: &HistoryBatch) -> Option<ChangeEvents> {
    if batch.after >= batch.through {
        return None;
    }
    let events = match batch.gap {
        Some(_) => v1::WatchEventsResponse { events: vec![missed(batch.through)] }.encode_to_vec(),
        None => events(batch),
    };
    Some(ChangeEvents { first: batch.after + 1, last: batch.through, events: events.into() })
}

/// Encodes a batch's rows as events, ordered by change number. Concatenated protobuf messages
/// decode as one, so a single event buffer is reused.
fn events(batch: &HistoryBatch) -> Vec<u8> {
    let tasks = batch.tasks.iter().map(|row| row.number);
    let mut order: Vec<_> =
        tasks.chain(batch.runs.iter().map(|row| row.number)).zip(0_usize..).collect();
    // A row can be newer than its batch. It is then sent again with a later batch.
    order.retain(|(number, _)| (batch.after + 1..=batch.through).contains(number));
    order.sort_unstable();
    let mut one = v1::WatchEventsResponse { events: vec![v1::Event::default()] };
    let mut all = Vec::new();
    for (_, index) in order {
        let mut buffers = std::mem::take(&mut one.events[0]);
        buffers.clear();
        one.events[0] = match batch.tasks.get(index) {
            Some(row) => task_event(row, buffers),
            None => run_event(&batch.runs[index - batch.tasks.len()], buffers),
        };
        one.encode(&mut all).expect("a vector grows");
    }
    all
}

/// The event that reports the loss of the changes up to `cursor`.
fn missed(cursor: u64) -> v1::Event {
    v1::Event { cursor, missed: true, ..v1::Event::default() }
}

fn task_event(row: &TaskRow, buffers: v1::Event) -> v1::Event {
    v1::Event {
        cursor: row.number,
        task_id: buffers.task_id + &row.view.id,
        queue: buffers.queue + &row.view.profile.queue,
        r#type: buffers.r#type + &row.view.profile.kind,
        incarnation: row.view.serial,
        status: status(row.view.status).into(),
        at: Some(row.view.updated_at.as_micros()),
        deleted: row.deleted,
        ..v1::Event::default()
    }
}

fn run_event(row: &RunRow, buffers: v1::Event) -> v1::Event {
    let at = row.view.finished_at.or(row.view.started_at).unwrap_or(row.view.scheduled_for);
    v1::Event {
        cursor: row.number,
        task_id: buffers.task_id + &row.task_id,
        queue: buffers.queue + &row.queue,
        r#type: buffers.r#type + &row.kind,
        incarnation: row.incarnation,
        run: Some(row.view.run.0),
        status: status(row.view.status).into(),
        at: Some(at.as_micros()),
        ..v1::Event::default()
    }
}
