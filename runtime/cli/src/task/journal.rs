//! Shows the journal of a durable run (`dtask task steps`), with one line for each entry.

use std::collections::{HashMap, VecDeque};

use dtask_core::client::ResendPolicy;
use dtask_core::journal::event_of;
use dtask_proto::v1;

use super::wait;
use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{self, Printer, table};
use crate::show::tables::{excerpt, format_time, took};

/// The most characters that a line shows of a value, and of an error.
const VALUE_CHARS: usize = 60;
const ERROR_CHARS: usize = 300;

/// An entry, a buffered event or a series of equal divergences.
struct Line<'a> {
    /// The change that added it.
    first: &'a v1::JournalChange,
    /// The change that settled it, or else `first`.
    last: &'a v1::JournalChange,
    state: &'a str,
}

pub(super) async fn exists(client: &Client, id: &str, run: Option<u32>) -> bool {
    fetch(client, id, run).await.is_ok_and(|journal| !journal.changes.is_empty())
}

pub(super) async fn show(
    client: &Client,
    out: &Printer,
    task: &v1::Task,
    run: Option<u32>,
) -> Result<(), Failure> {
    let journal = fetch(client, &task.id, run).await?;
    out.check_complete(journal.partial, journal.changes.is_empty())?;
    let lines = lines(&journal.changes);
    let is_over = task.finished_at.is_some()
        || task.runs_count > 1
            && lines.iter().any(|line| line.state == "waiting")
            && wait::is_done(client, &task.id, journal.run).await?;
    let now = (!is_over).then(|| crate::now().as_micros());
    let header = ["TIME", "NAME", "KIND", "STATE", "WAITED", "VALUE"];
    out.show(&journal, |_| table(header, lines.iter().map(|line| line.cells(now))))?;
    if lines.is_empty() && out.is_table() {
        out::note(&format!("note: run {} has no journal entries", journal.run));
    }
    Ok(())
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
    // The positions of pending waits and of buffered events, by name.
    let mut pending = HashMap::<&str, usize>::new();
    let mut buffered = HashMap::<&str, VecDeque<usize>>::new();
    for change in changes {
        let (name, state) = (&*change.name, &*change.action);
        let is_repeat = |it: &Line<'_>| it.state == state && it.last.error == change.error;
        match state {
            "suspended" | "forgotten" => continue,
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
            _ => {
                if let Some(wait) = pending.remove(name) {
                    (lines[wait].last, lines[wait].state) = (change, state);
                    continue;
                }
            }
        }
        lines.push(Line { first: change, last: change, state });
    }
    lines
}

impl Line<'_> {
    /// `now` is `None` if the run has finished, so that nothing waits any more.
    fn cells(&self, now: Option<i64>) -> [String; 6] {
        let Self { first, last, state } = *self;
        let (state, end, value) = match state {
            "waiting" if now.is_none() => ("abandoned", None, String::new()),
            "waiting" => {
                let until = first.due_at.map(|due| format!("until {}", format_time(Some(due))));
                (state, now, until.unwrap_or_default())
            }
            _ if last.error.is_empty() => (state, Some(last.at), excerpt(&last.value, VALUE_CHARS)),
            _ => (state, Some(last.at), excerpt(last.error.as_bytes(), ERROR_CHARS)),
        };
        let waited = took(Some(first.at).filter(|_| first.action == "waiting"), end);
        let (name, kind) = (first.name.clone(), first.kind.clone());
        [format_time(Some(first.at)), name, kind, state.to_owned(), waited, value]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cells after the time, for one change per second of the form `ACTION,KIND,NAME,VALUE`.
    fn shown(changes: &[&str], now: Option<i64>) -> Vec<String> {
        let changes = Vec::from_iter(changes.iter().zip(0..).map(|(change, second)| {
            let mut words = change.split(',').map(str::to_owned);
            let [action, kind, name, text] = [(); 4].map(|()| words.next().unwrap_or_default());
            let (error, value) = match &*action {
                "failed" | "diverged" => (text, Default::default()),
                _ => (String::new(), text.into()),
            };
            let at = second * 1_000_000;
            v1::JournalChange { at, action, kind, name, value, error, ..Default::default() }
        }));
        lines(&changes).iter().map(|line| line.cells(now)[1..].join("|")).collect()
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
            "go|event|sent early||1",
            "go|event|buffered||2",
            "pay|step|failed||declined",
            "go|timer|succeeded|2s|",
            "month/1/go|event|succeeded|1s|1",
            "||diverged||renamed",
            "stop|event|waiting|9s|",
        ];
        assert_eq!(shown(&changes, Some(20_000_000)), expected);
        assert_eq!(shown(&changes, None)[6], "stop|event|abandoned||");
    }
}
