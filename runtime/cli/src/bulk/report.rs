//! The text of a bulk operation's preview and result. Schedules are counted and named apart from
//! one-off tasks, with the command that undoes the change.

use dtask_proto::v1::{self, Act};

use crate::failure::{Failure, code};
use crate::show::out::counted;

/// The most ids of one-off tasks, and the most errors, that are shown.
const MAX_SHOWN: usize = 5;
/// The most schedules that a preview names. A result names all, because its commands need them.
const MAX_PREVIEWED: usize = 20;

/// The verb for an action, and its past participle.
pub(super) const fn words(act: Act) -> (&'static str, &'static str) {
    match act {
        Act::Unspecified => ("touch", "touched"),
        Act::Cancel => ("cancel", "cancelled"),
        Act::Retry => ("retry", "retried"),
        Act::Delete => ("delete", "deleted"),
        Act::Erase => ("erase", "erased"),
        Act::Pause => ("pause", "paused"),
        Act::Resume => ("resume", "resumed"),
    }
}

/// A number of selected tasks, which is a lower bound if the dry run did not see all.
pub(super) fn amount(seen: &v1::ActOnTasksResponse, count: u32) -> String {
    match (seen.capped, seen.partial) {
        (true, _) => format!("more than {count}"),
        (false, true) => format!("at least {count}"),
        (false, false) => count.to_string(),
    }
}

/// Describes a dry run, as in `1204 tasks (a, b, c, d, e, …) would be retried`.
pub(super) fn preview(act: Act, seen: &v1::ActOnTasksResponse, tense: &str) -> String {
    let (word, schedules) = (words(act).1, seen.schedule_count());
    let others = seen.count.saturating_sub(schedules);
    let noun = if schedules > 0 { "one-off task" } else { "task" };
    let ids = seen.first.iter().filter(|id| !seen.schedules.contains(id)).take(MAX_SHOWN);
    let mut lines = Vec::new();
    if others > 0 || seen.capped {
        let ids = listed(ids, if seen.capped { u32::MAX } else { others });
        lines.push(format!("{} ({ids}) {tense} {word}", counted(amount(seen, others), noun)));
    } else if schedules == 0 {
        lines.push(format!("no tasks {tense} {word}"));
    }
    if schedules > 0 {
        let ids = listed(seen.schedules.iter().take(MAX_PREVIEWED), schedules);
        lines.push(format!("{} ({ids}) {tense} {word}", counted(schedules, "schedule")));
        let undo = match schedules as usize > MAX_PREVIEWED {
            true => undo(act, &["ID...".to_owned()]),
            false => undo(act, &seen.schedules),
        };
        let spare = (others > 0 || seen.capped).then(|| "--one-off leaves schedules alone".into());
        lines.extend(undo.into_iter().chain(spare).map(|line| format!("  {line}")));
    }
    if seen.refused > 0 {
        lines.push(format!(
            "{} {tense} refused:\n  {}",
            counted(seen.refused, "task"),
            faults(seen)
        ));
    }
    lines.extend(kept(seen));
    lines.join("\n")
}

/// Describes what an operation did, as in `1203 retried, 1 refused`.
pub(super) fn result(act: Act, done: &v1::ActOnTasksResponse) -> String {
    let (word, schedules) = (words(act).1, done.schedule_count());
    let mut parts = vec![format!("{} {word}", done.done)];
    if schedules > 0 {
        let others = counted(done.done.saturating_sub(schedules), "one-off task");
        parts[0] += &format!(" ({others} and {})", counted(schedules, "schedule"));
    }
    if done.refused > 0 {
        parts.push(format!("{} refused", done.refused));
    }
    if done.left > 0 {
        parts.push(format!("{} left unchanged (created or modified after the count)", done.left));
    }
    let mut lines = vec![parts.join(", ")];
    if schedules > 0 {
        lines.push(format!("schedules {word}: {}", listed(&done.schedules, schedules)));
        lines.extend(undo(act, &done.schedules).map(|line| format!("  {line}")));
    }
    lines.extend(kept(done));
    lines.extend((done.erasing > 0).then(|| {
        format!(
            "data of {} is still to be removed, from this or an earlier erase, such as that of an \
             unfinished hook; the leader does so later, and the table dtask_erasures lists it",
            counted(done.erasing, "task")
        )
    }));
    lines.join("\n")
}

/// Says how to undo an action on the schedules `ids`, which need no quoting.
pub(crate) fn undo(act: Act, ids: &[String]) -> Option<String> {
    let (aim, verb) = match act {
        // This is no exact undo: it also starts a schedule that was paused before the cancel.
        Act::Cancel => ("start firing again", "resume"),
        Act::Pause => ("undo this", "resume"),
        Act::Resume => ("undo this", "pause"),
        Act::Delete => ("undo this", "undelete"),
        Act::Retry | Act::Erase | Act::Unspecified => return None,
    };
    (!ids.is_empty()).then(|| format!("to {aim}, run `dtask task {verb} {}`", ids.join(" ")))
}

/// Says which schedules were spared, because the queue may not be empty afterwards.
fn kept(answer: &v1::ActOnTasksResponse) -> Option<String> {
    let schedules = (answer.kept_schedules > 0).then(|| counted(answer.kept_schedules, "schedule"));
    let steps = (answer.kept_steps > 0)
        .then(|| format!("{} of scheduled runs", counted(answer.kept_steps, "step")));
    let kept = Vec::from_iter(schedules.into_iter().chain(steps));
    (!kept.is_empty()).then(|| format!("not changed: {}", kept.join(" and ")))
}

/// The note that says how to select the schedules that a filter, or `--all`, has spared.
pub(super) fn how_to_select_schedules(act: Act, all: bool) -> String {
    let option = if all { "replace --all with --recurring" } else { "use --recurring" };
    let ended = match act {
        Act::Delete => {
            "; --recurring deletes active schedules, unless you select ended ones with a finished \
             --status such as cancelled"
        }
        Act::Unspecified | Act::Cancel | Act::Retry | Act::Erase | Act::Pause | Act::Resume => "",
    };
    format!("note: to select schedules instead, pass their ids or {option}{ended}")
}

/// Joins ids, and adds `…` if they are fewer than `total`.
fn listed<'a>(ids: impl IntoIterator<Item = &'a String>, total: u32) -> String {
    let mut ids: Vec<_> = ids.into_iter().map(String::as_str).collect();
    if ids.len() < total as usize {
        ids.push("…");
    }
    ids.join(", ")
}

/// The first refusals, on indented lines.
fn faults(done: &v1::ActOnTasksResponse) -> String {
    let lines = done.faults.iter().take(MAX_SHOWN).map(|refused| {
        let why = refused.error.as_ref().map(|error| error.detail.as_str()).unwrap_or_default();
        format!("{}: {why}", refused.id)
    });
    lines.collect::<Vec<_>>().join("\n  ")
}

pub(super) fn check_refusals(done: &v1::ActOnTasksResponse) -> Result<(), Failure> {
    if done.refused == 0 {
        return Ok(());
    }
    let lines = faults(done);
    Err(Failure::new(
        code::REFUSED,
        format!("the cluster refused {} of the tasks:\n  {lines}", done.refused),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(count: u32) -> v1::ActOnTasksResponse {
        let first = (0..count.min(20)).map(|n| n.to_string()).collect();
        v1::ActOnTasksResponse { count, first, schedule_count: Some(0), ..Default::default() }
    }

    #[test]
    fn selection_lists_its_first_ids() {
        let capped = |count| v1::ActOnTasksResponse { capped: true, ..seen(count) };
        for (seen, text) in [
            (seen(0), "no tasks"),
            (seen(1), "1 task (0)"),
            (seen(5), "5 tasks (0, 1, 2, 3, 4)"),
            (seen(1204), "1204 tasks (0, 1, 2, 3, 4, …)"),
            (capped(10_000), "more than 10000 tasks (0, 1, 2, 3, 4, …)"),
            (capped(0), "more than 0 tasks (…)"),
            (v1::ActOnTasksResponse { partial: true, ..seen(2) }, "at least 2 tasks (0, 1)"),
        ] {
            assert_eq!(preview(Act::Retry, &seen, "to be"), format!("{text} to be retried"));
        }
    }
}
