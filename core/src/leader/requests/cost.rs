//! The cost and size of requests, as pure functions. The unit of cost is roughly one microsecond of
//! the leader's CPU time.

use bytes::Bytes;

use crate::api::Mutation;
use crate::grant::Principal;
use crate::spec::workflows::steps;
use crate::spec::workflows::upstream::archived_upstreams_bytes;
use crate::spec::{NewTask, Profile, Recurrence, Schedule, schedule};

/// The cost of a log command, apart from its content.
const COMMAND_COST: u64 = 8;
/// The number of bytes that cost one unit to copy, hash and replicate.
const BYTES_PER_UNIT: usize = 256;
/// The cost of one cron expression, which takes between tens of microseconds and 0.5 ms.
const EXPRESSION_COST: u64 = 256;

/// The cost of creating `task` on behalf of `by`.
pub fn task_cost(task: &NewTask, by: Option<&Principal>) -> u64 {
    let expressions =
        recurrence_of(task).map_or(0, schedule::cost) + authorization_cost(by, &task.profile);
    command_cost(task_size(task) - TASK_OVERHEAD) + u64::from(expressions) * EXPRESSION_COST
}

/// The cost of a command with `bytes` of content.
pub const fn command_cost(bytes: usize) -> u64 {
    COMMAND_COST + (bytes / BYTES_PER_UNIT) as u64
}

/// The memory of a queued task besides its variable-length fields.
const TASK_OVERHEAD: usize = 256;

/// The work for each node to authorize an access token's command about `task` (P12.4), counted in
/// cron expressions. A node may have to read the step tables of the task and its upstream tasks.
pub fn authorization_cost(by: Option<&Principal>, task: &Profile) -> u32 {
    if by.is_none_or(|by| by.hash.is_none()) {
        return 0;
    }
    task.conditions().after.len() as u32
        + if *task.kind == *steps::KIND { OWN_TABLE_COST } else { 0 }
}

/// A task's own step table is read in full. Of an upstream table, only queues and types are read.
const OWN_TABLE_COST: u32 = 4;

pub fn recurrence_of(task: &NewTask) -> Option<&Recurrence> {
    match &task.schedule {
        Schedule::Recurring(recurrence) => Some(recurrence),
        Schedule::Now | Schedule::At(_) => None,
    }
}

pub fn task_size(task: &NewTask) -> usize {
    TASK_OVERHEAD
        + task.id.len()
        + task.name.len()
        + task.payload.len()
        + task.trace.as_stored().len()
        + task.profile.conditions().unique.as_deref().map_or(0, str::len)
        + archived_upstreams_bytes(&task.archived_upstreams)
}

pub fn mutation_size(mutation: &Mutation) -> usize {
    const OVERHEAD: usize = 64;
    let archived = mutation.archived().map_or(0, |archived| archived.view.payload.len());
    let content = match mutation {
        Mutation::Update { task, .. } => task_size(task),
        Mutation::Pause { note, .. } | Mutation::SetQueuePause { pause: Some(note), .. } => {
            note.len()
        }
        Mutation::Trigger { payload, upstreams, stored_run, .. } => {
            archived_upstreams_bytes(upstreams)
                + payload.as_ref().map_or(0, Bytes::len)
                + stored_run.as_ref().map_or(0, |run| run.bytes())
        }
        Mutation::SendEvent(event) => event.name.len() + event.value.len(),
        Mutation::SetCalendar(change) => change.bytes(),
        Mutation::UpdateSettings(update) => update.bytes(),
        Mutation::SetQueuePause { pause: None, .. }
        | Mutation::SkipAhead
        | Mutation::Erase { .. }
        | Mutation::SetQueueLimits { .. }
        | Mutation::SetTokenGrant { .. }
        | Mutation::Cancel { .. }
        | Mutation::Claim { .. }
        | Mutation::Backfill { .. }
        | Mutation::Resume { .. }
        | Mutation::Delete { .. } => 0,
    };
    OVERHEAD + mutation.subject().len() + archived + content
}
