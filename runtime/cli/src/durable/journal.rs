//! Shows the journal of a durable run (`dtask task steps`), with one line for each entry.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use dtask_core::client::ResendPolicy;
use dtask_core::spec::durable::{KeptKey, event_of};
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{self, Printer, counted, table};
use crate::show::tables::{excerpt, format_time, took};
use crate::task::wait;

/// The most characters that a line shows of a value, and of an error.
const VALUE_CHARS: usize = 60;
const ERROR_CHARS: usize = 300;
/// The most children that are listed below a collapsed map.
const FAILURES_MAX: usize = 5;

/// An entry, a buffered event or a series of equal divergences.
struct Line<'a> {
    /// The change that added it.
    first: &'a v1::JournalChange,
    /// The change that settled it, or else `first`.
    last: &'a v1::JournalChange,
    state: &'a str,
    /// The children of a map.
    items: Vec<Self>,
}

pub(crate) async fn has_journal(client: &Client, id: &str, run: Option<u32>) -> bool {
    fetch(client, id, run).await.is_ok_and(|journal| !journal.changes.is_empty())
}

pub(crate) async fn show_journal(
    client: &Client,
    out: &Printer,
    task: &v1::Task,
    run: Option<u32>,
    expand: bool,
) -> Result<(), Failure> {
    let journal = fetch(client, &task.id, run).await?;
    out.check_complete(journal.partial, journal.changes.is_empty())?;
    let lines = lines(&journal.changes);
    let is_over = task.finished_at.is_some()
        || task.runs_count > 1
            && lines.iter().any(|line| line.state == "waiting")
            && wait::is_done(client, &task.id, journal.run).await?;
    let now = (!is_over).then(|| crate::now().as_micros());
    if lines.is_empty() && out.is_table() {
        out::note(&format!("note: run {} has no journal entries", journal.run));
    }
    let rows = rows(&group_maps(lines), now, expand);
    out.show(&journal, |_| {
        let rows = rows.iter().cloned();
        if journal.changes.iter().any(|change| !change.child_id.is_empty()) {
            return table(["TIME", "NAME", "KIND", "STATE", "WAITED", "TASK", "VALUE"], rows);
        }
        let rows = rows.map(|[time, name, kind, state, waited, _, value]| {
            [time, name, kind, state, waited, value]
        });
        table(["TIME", "NAME", "KIND", "STATE", "WAITED", "VALUE"], rows)
    })
}

/// Says what the latest run has taken over from the run that it retries, if history shows that.
pub(crate) async fn note_reused(client: &Client, task: &v1::Task) {
    let journal = fetch(client, &task.id, Some(task.runs_count)).await;
    let Some(journal) = journal.ok().filter(|journal| !journal.partial) else { return };
    let copied = journal.changes.iter().position(|change| change.action == "copied");
    let taken_over = journal.changes[..copied.unwrap_or(0)].iter();
    let kept_keys = taken_over.clone().filter_map(step_of_kept_key);
    let reused = taken_over.filter(|change| {
        !["reset", "forgotten", "buffered"].contains(&&*change.action)
            && change.kind != "map"
            && step_of_kept_key(change).is_none()
    });
    let failure =
        reused.clone().rfind(|change| !["succeeded", "cancelled"].contains(&&*change.action));
    let (run, names) = (journal.run, Vec::from_iter(reused.map(|change| &change.name)));
    out::note(&match names.last() {
        Some(last) => {
            format!("run {run} reuses {}, up to `{last}`", counted(names.len(), "recorded call"))
        }
        None => format!("run {run} reuses no results, so every step runs"),
    });
    if let Some(old) = task.last_run.as_ref().and_then(|run| run.retry_of)
        && let Ok(old) = fetch(client, &task.id, Some(old)).await
    {
        note_repeated(&old.changes, &BTreeSet::from_iter(names.iter().map(|it| it.as_str())));
    }
    // The value of that row is the number of the run whose keys are kept.
    out::note(match copied.is_some_and(|row| !journal.changes[row].value.is_empty()) {
        true => "its own steps keep their idempotency keys",
        false => "steps get new idempotency keys, so an effect that was not undone happens again",
    });
    for step in kept_keys {
        out::note(&format!(
            "`{step}` keeps the key with which it failed, if its input is the same"
        ));
    }
    if let Some(v1::JournalChange { name, .. }) = failure {
        out::note(&format!(
            "that includes the failure of `{name}`, because a later call was recorded; to start \
             over, undo the effects that remain and retry with --all-steps; --from reuses the earlier \
             calls, even if a later one has undone them"
        ));
    }
}

fn step_of_kept_key(change: &v1::JournalChange) -> Option<&str> {
    KeptKey::step_of(&change.name).filter(|_| change.kind == "change")
}

/// Names the recorded steps and children of a run that its retry has not reused.
fn note_repeated(old: &[v1::JournalChange], reused: &BTreeSet<&str>) {
    let mut repeated = Vec::new();
    for (v1::JournalChange { name, kind, action, .. }, before) in
        old.iter().zip([None].into_iter().chain(old.iter().map(Some)))
    {
        let is_reused = reused.contains(&**name);
        // The state or result of a loop stands for the entries that its write has forgotten.
        if let Some(scope) = before.filter(|it| it.action == "forgotten" && is_reused) {
            repeated.retain(|name: &&str| !dtask_core::spec::durable::is_below(name, &scope.name));
        } else if ["step", "child"].contains(&&**kind)
            && !["waiting", "suspended", "reset"].contains(&&**action)
            && !is_reused
        {
            repeated.push(name);
        }
    }
    let more = match repeated.len().saturating_sub(FAILURES_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    repeated.truncate(FAILURES_MAX);
    if !repeated.is_empty() {
        out::note(&format!("these calls run again: `{}`{more}", repeated.join("`, `")));
    }
}

/// All pages of a journal as one.
async fn fetch(
    client: &Client,
    id: &str,
    run: Option<u32>,
) -> Result<v1::ListJournalResponse, Failure> {
    let (task_id, page_size) = (id.to_owned(), Some(1_000));
    let mut request = v1::ListJournalRequest { task_id, run, page_size, ..Default::default() };
    let mut all = v1::ListJournalResponse::default();
    loop {
        let page = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.list_journal(request.clone()).await)
            .await?;
        all.changes.extend(page.changes);
        (all.run, all.partial) = (page.run, all.partial || page.partial);
        if page.next_page_token.is_empty() {
            return Ok(all);
        }
        request.page_token = page.next_page_token;
    }
}

fn lines(changes: &[v1::JournalChange]) -> Vec<Line<'_>> {
    let mut lines: Vec<Line<'_>> = Vec::new();
    // The positions of pending entries and of buffered events, by name.
    let mut pending = HashMap::<&str, usize>::new();
    let mut buffered = HashMap::<&str, VecDeque<usize>>::new();
    for change in changes {
        let (name, state) = (&*change.name, &*change.action);
        let is_repeat = |it: &Line<'_>| it.state == state && it.last.error == change.error;
        match state {
            "suspended" | "forgotten" | "reset" => continue,
            "diverged" if lines.last().is_some_and(is_repeat) => continue,
            "buffered" => buffered.entry(name).or_default().push_back(lines.len()),
            "waiting" => {
                // A wait takes the oldest buffered event with its name.
                let events = buffered.get_mut(event_of(name)).filter(|_| change.kind == "event");
                if let Some(taken) = events.and_then(VecDeque::pop_front) {
                    lines[taken].state = "sent early";
                }
                pending.insert(name, lines.len());
            }
            "ending" => {
                let waits = lines.iter_mut().filter(|it| it.state == "waiting");
                waits.filter(|it| it.first.kind != "child").for_each(|it| it.state = "abandoned");
            }
            _ => {
                if let Some(wait) = pending.remove(name) {
                    (lines[wait].last, lines[wait].state) = (change, state);
                    continue;
                }
            }
        }
        lines.push(Line { first: change, last: change, state, items: Vec::new() });
    }
    lines
}

/// Moves the children of each map into its line.
fn group_maps(lines: Vec<Line<'_>>) -> Vec<Line<'_>> {
    let (mut grouped, mut maps) = (Vec::<Line<'_>>::new(), HashMap::<&str, usize>::new());
    for line in lines {
        let change = line.first;
        if let Some(&map) = change.name.rsplit_once('/').and_then(|(scope, _)| maps.get(scope)) {
            grouped[map].items.push(line);
            continue;
        } else if change.kind == "map" {
            maps.insert(&change.name, grouped.len());
        }
        grouped.push(line);
    }
    grouped
}

/// `now` is `None` if the run has finished, so that nothing waits any more.
fn rows(lines: &[Line<'_>], now: Option<i64>, expand: bool) -> Vec<[String; 7]> {
    let mut rows = Vec::new();
    for line in lines {
        let items = line.items.iter().filter(|item| expand || item.is_failure());
        let items = items.take(if expand { usize::MAX } else { FAILURES_MAX });
        rows.extend([line].into_iter().chain(items).map(|line| line.cells(now)));
    }
    rows
}

impl Line<'_> {
    fn is_failure(&self) -> bool {
        !["waiting", "succeeded"].contains(&self.state)
    }

    fn cells(&self, now: Option<i64>) -> [String; 7] {
        let Self { first, last, state, .. } = *self;
        let value = excerpt(&last.value, VALUE_CHARS);
        let (state, end, value) = match state {
            _ if first.kind == "map" => self.summary(now),
            _ if first.kind == "undo" => ("registered", None, format!("{} {value}", first.r#type)),
            "copied" => (state, None, "the lines above are from the run that was retried".into()),
            "restored" => (state, None, "a restore has undone some of the lines above".into()),
            "abandoned" => (state, None, String::new()),
            "waiting" if now.is_none() => ("abandoned", None, String::new()),
            "waiting" => {
                let until = first.due_at.map(|due| format!("until {}", format_time(Some(due))));
                (state, now, until.unwrap_or_default())
            }
            _ if last.error.is_empty() => (state, Some(last.at), value),
            _ => (state, Some(last.at), excerpt(last.error.as_bytes(), ERROR_CHARS)),
        };
        let start = Some(first.at).filter(|_| first.action == "waiting" || first.kind == "map");
        let (name, kind, task) = (first.name.clone(), first.kind.clone(), first.child_id.clone());
        [format_time(Some(first.at)), name, kind, state.to_owned(), took(start, end), task, value]
    }

    /// The state of a map, its end, and the number of its children in each state.
    fn summary(&self, now: Option<i64>) -> (&'static str, Option<i64>, String) {
        let mut counts = BTreeMap::<&str, usize>::new();
        self.items.iter().for_each(|item| *counts.entry(item.state).or_default() += 1);
        let end = self.items.iter().map(|item| item.last.at).max();
        let mut states = ["waiting", "failed", "oversized", "cancelled"].into_iter();
        let state = states.find(|state| counts.contains_key(state)).unwrap_or("succeeded");
        let counts = Vec::from_iter(counts.iter().map(|(state, count)| format!("{count} {state}")));
        (state, if state == "waiting" { now } else { end }, counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cells after the time, for one change per second of the form `ACTION,KIND,NAME,VALUE`.
    fn shown(changes: &[&str], now: Option<i64>, expand: bool) -> Vec<String> {
        let changes = Vec::from_iter(changes.iter().zip(0..).map(|(change, second)| {
            let mut words = change.split(',').map(str::to_owned);
            let [action, kind, name, text] = [(); 4].map(|()| words.next().unwrap_or_default());
            let at = second * 1_000_000;
            let mut change = v1::JournalChange { at, action, kind, name, ..Default::default() };
            match &*change.action {
                "failed" | "diverged" => change.error = text,
                "waiting" => change.child_id = text,
                _ => change.value = text.into(),
            }
            change
        }));
        let rows = rows(&group_maps(lines(&changes)), now, expand);
        rows.iter().map(|cells| cells[1..].join("|")).collect()
    }

    #[test]
    fn each_entry_buffered_event_and_divergence_has_one_line() {
        let changes = [
            "buffered,event,go,1",
            "buffered,event,go,2",
            "failed,step,pay,declined",
            "waiting,timer,go",
            "suspended,timer,go",
            "succeeded,timer,go",
            "waiting,event,month/1/go",
            "succeeded,event,month/1/go,1",
            "forgotten,loop,month",
            "diverged,,,renamed",
            "diverged,,,renamed",
            "waiting,event,stop",
        ];
        let expected = [
            "go|event|sent early|||1",
            "go|event|buffered|||2",
            "pay|step|failed|||declined",
            "go|timer|succeeded|2s||",
            "month/1/go|event|succeeded|1s||1",
            "||diverged|||renamed",
            "stop|event|waiting|9s||",
        ];
        assert_eq!(shown(&changes, Some(20_000_000), false), expected);
        assert_eq!(shown(&changes, None, false)[6], "stop|event|abandoned|||");
    }

    #[test]
    fn map_shows_only_its_failures_and_an_ending_run_waits_only_for_tasks() {
        let changes = [
            "succeeded,map,ship",
            "succeeded,child,ship/0,7",
            "reset,child,ship/1",
            "waiting,child,ship/1,a~child.8",
            "waiting,child,ship/2,a~child.9",
            "failed,child,ship/1,lost",
            "waiting,event,go",
            "ending,,,cancelled",
        ];
        let expected = [
            "ship|map|waiting|9s||1 failed, 1 succeeded, 1 waiting",
            "ship/1|child|failed|2s|a~child.8|lost",
            "go|event|abandoned|||",
            "||ending|||cancelled",
        ];
        assert_eq!(shown(&changes, Some(9_000_000), false), expected);
        assert_eq!(shown(&changes, Some(9_000_000), true).len(), 6);
    }
}
