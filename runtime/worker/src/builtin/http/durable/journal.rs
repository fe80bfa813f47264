//! The journal as a service sees it: one outcome for each call, with maps and races folded.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::spec::durable::{
    EntryKind, EntryState, JournalEntry, StartedStep, child_failure, step_of_timer,
};
use dtask_core::spec::role::root_of;
use serde::Serialize;

use super::{Journal, names};
use crate::builtin::durable::output::unreadable;

#[derive(Default, Serialize)]
pub(super) struct Outcome {
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// The winner of a race.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The task id of a child.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Value {
    One(#[serde(with = "dtask_proto::json::value")] Bytes),
    List(Vec<Self>),
}

/// A reset child is left out, so that the service starts it again.
pub(super) fn outcomes(journal: &Journal, task_id: &str) -> BTreeMap<String, Outcome> {
    let calls = journal.values().filter(|it| {
        let is_call = !it.name.contains('/') && !it.is_guard() && !names::holds_name(it);
        is_call && it.state != EntryState::Reset
    });
    let outcome = |entry: &JournalEntry| match (entry.kind, entry.state) {
        (EntryKind::Map, _) => map(journal, entry),
        (EntryKind::First, EntryState::Succeeded) => {
            let key = String::from_utf8_lossy(&entry.value).into_owned();
            let winner = journal.get(&*format!("{}/{key}", entry.name));
            let key = names::of_candidate(journal, &entry.name, &key);
            winner.map(|winner| Outcome { key: Some(key), ..single(winner) })
        }
        _ => {
            let number = entry.identity.child_number;
            let id = (number != 0).then(|| format!("{}~child.{number}", root_of(task_id)));
            Some(Outcome { id, ..single(entry) })
        }
    };
    let calls = calls.map(|it| (&*it.name, outcome(it).unwrap_or_else(|| only("pending"))));
    // A started step is pending until it has an entry, so that changed code can see how far the run
    // has come. Steps of release 0.4.0 have only their timers.
    let started = journal.values().find_map(StartedStep::of_entry);
    let open = journal.values().filter_map(retried_step).chain(started.iter().map(|it| &*it.name));
    let all = open.map(|step| (step, only("pending"))).chain(calls);
    all.map(|(name, outcome)| (names::of_call(journal, name), outcome)).collect()
}

/// The number of retries that each step has used.
pub(super) fn retries(journal: &Journal) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    for step in journal.values().filter_map(retried_step) {
        *counts.entry(names::of_call(journal, step)).or_insert(0) += 1;
    }
    counts
}

fn retried_step(entry: &JournalEntry) -> Option<&str> {
    step_of_timer(&entry.name).filter(|_| entry.kind == EntryKind::Timer)
}

/// `None` until all items have been written and have finished.
fn map(journal: &Journal, marker: &JournalEntry) -> Option<Outcome> {
    // The value starts with the number of items.
    let count: usize = std::str::from_utf8(&marker.value).ok()?.split(':').next()?.parse().ok()?;
    let item = |index| {
        let item = journal.get(&*format!("{}/{index}", marker.name));
        item.filter(|it| !matches!(it.state, EntryState::Pending | EntryState::Reset))
    };
    let items: Vec<_> = (0..count).map(item).collect::<Option<_>>()?;
    Some(
        match items.iter().find(|it| it.state != EntryState::Succeeded || unreadable(it).is_some())
        {
            Some(first) => single(first),
            None => {
                let values = items.iter().map(|it| Value::One(it.value.clone())).collect();
                Outcome { value: Some(Value::List(values)), ..only("succeeded") }
            }
        },
    )
}

fn single(entry: &JournalEntry) -> Outcome {
    let error = || match entry.kind {
        EntryKind::Child => Some(child_failure(&entry.value).1.to_owned()),
        _ => Some(String::from_utf8_lossy(&entry.value).into_owned()),
    };
    match entry.state {
        EntryState::Succeeded if unreadable(entry).is_some() => {
            Outcome { error: unreadable(entry), ..only("failed") }
        }
        EntryState::Succeeded => {
            let is_internal = matches!(entry.kind, EntryKind::Undo | EntryKind::Change);
            let value = if is_internal { Bytes::new() } else { entry.value.clone() };
            Outcome { value: Some(Value::One(value)), ..only("succeeded") }
        }
        EntryState::Failed => Outcome { error: error(), ..only("failed") },
        EntryState::Cancelled => Outcome { error: error(), ..only("cancelled") },
        EntryState::TimedOut => only("timed_out"),
        // The service lists an oversized child as a wait, and the replay then fails the attempt.
        EntryState::Pending | EntryState::Oversized | EntryState::Reset => only("pending"),
    }
}

fn only(state: &'static str) -> Outcome {
    Outcome { state, ..Outcome::default() }
}
