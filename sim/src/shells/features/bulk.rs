//! Submits groups of tasks, and cancels, retries, deletes, pauses or resumes a part of each with a
//! bulk action. Each reply must be true of the log (S66), and no task outside the selection may
//! change (S65). No other client changes these tasks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dtask_proto::v1::{self, Act};
use dtask_worker::{HandlerError, Handlers, TaskError, TaskHandle};

use super::client::{FeatureClient, ending, is_unknown, task};
use crate::check::ledger::{FinalStatus, Ledger};
use crate::check::{Verdict, Violation, hold};
use crate::shells::clock::wall;
use crate::shells::coverage;
use crate::shells::worker::Script;
use crate::world::names::pick;

/// The type of the tasks, whose runs all fail.
const FAILING: &str = "failing";
/// A task that is due this many microseconds later waits until the simulation ends.
const HOUR: i64 = 3_600_000_000;

/// Everything about a task that a bulk action can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Marks {
    is_cancelled: bool,
    is_deleted: bool,
    is_paused: bool,
    runs: u32,
}

impl Marks {
    fn of(ledger: &Ledger, id: &str) -> Self {
        ledger.find(id).map_or_else(Self::default, |(serial, task)| Self {
            is_cancelled: task.done == Some(FinalStatus::Cancelled) && !task.deleted,
            is_deleted: task.deleted,
            is_paused: task.paused.is_some() && !task.deleted,
            runs: ledger.run_count(serial),
        })
    }

    /// The marks after `act` has been applied once.
    const fn after(self, act: Act) -> Self {
        match act {
            Act::Cancel => Self { is_cancelled: true, ..self },
            Act::Retry => Self { runs: self.runs + 1, ..self },
            Act::Delete | Act::Erase => Self { is_deleted: true, ..self },
            Act::Pause => Self { is_paused: true, ..self },
            Act::Resume => Self { is_paused: false, ..self },
            Act::Unspecified => self,
        }
    }
}

/// One bulk action, across its pages and resends.
struct Action<'a> {
    request: v1::ActOnTasksRequest,
    /// The ids of the tasks that the request selects.
    selected: BTreeSet<String>,
    /// The marks of the tasks of all groups before the action.
    before: &'a BTreeMap<String, Marks>,
}

pub(super) async fn run(client: &mut FeatureClient) -> Verdict {
    let (mut marks, mut group) = (BTreeMap::new(), 0);
    while client.has_faults() {
        group += 1;
        let acts = [Act::Cancel, Act::Retry, Act::Delete, Act::Pause, Act::Resume];
        let act = pick(&mut client.rng, &acts);
        let specs = draw_group(client, group, act);
        let selected = BTreeSet::from_iter(
            specs.iter().filter(|spec| is_selected(spec, act)).map(|spec| spec.id.clone()),
        );
        if !prepare(client, &specs, act).await {
            continue;
        }
        let marks_now = |client: &FeatureClient, id: &str| {
            (id.to_owned(), Marks::of(client.books().chain.ledger(), id))
        };
        marks.extend(specs.iter().map(|spec| marks_now(client, &spec.id)));
        let request = draw_request(client, group, act, &selected);
        let mut action = Action { request, selected, before: &marks };
        if client.rng.chance(1, 2) {
            action.preview(client).await?;
        }
        let is_complete = action.apply(client).await?;
        for id in action.selected {
            if is_complete {
                marks.extend([marks_now(client, &id)]);
            } else {
                // A request whose connection was cut may still change the task.
                marks.remove(&id);
            }
        }
        client.sleep(4_000).await;
    }
    Ok(())
}

/// Tasks on two sides, which wait or, for an action on finished tasks, fail at once.
fn draw_group(client: &mut FeatureClient, group: u32, act: Act) -> Vec<v1::TaskSpec> {
    let later = wall(&client.cluster.draw).as_micros() + HOUR;
    let (rng, mut specs) = (&mut client.rng, Vec::new());
    for index in 0..3 + rng.below(4) {
        let side = if index == 0 || index > 1 && rng.chance(2, 3) { "in" } else { "out" };
        let fails = matches!(act, Act::Retry | Act::Delete) && (index < 2 || rng.chance(1, 2));
        let tags = [("group", group.to_string()), ("side", side.to_owned())];
        specs.push(v1::TaskSpec {
            at: (!fails).then_some(later),
            tags: tags.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            ..task(format!("bulk-{group}-{index}"), FAILING, 0)
        });
    }
    specs
}

/// Whether the filter for a task's group selects it. A retry selects only failed tasks.
fn is_selected(spec: &v1::TaskSpec, act: Act) -> bool {
    spec.tags["side"] == "in" && (act != Act::Retry || spec.at.is_none())
}

/// Brings a group into the state in which the action finds it. Returns false if a pause has an
/// unknown outcome, because it could then be applied after the action.
async fn prepare(client: &mut FeatureClient, specs: &[v1::TaskSpec], act: Act) -> bool {
    client.submit(specs).await;
    for spec in specs {
        if spec.at.is_none() {
            client.wait_until(|books| ending(books.chain.ledger(), &spec.id).is_some()).await;
        }
        if act == Act::Resume {
            let pause = v1::PauseTaskRequest { id: spec.id.clone(), ..Default::default() };
            if client.call(&pause).await.is_err() {
                return false;
            }
        }
    }
    // Finished tasks may leave memory meanwhile.
    client.sleep(1_500).await;
    true
}

fn draw_request(
    client: &mut FeatureClient,
    group: u32,
    act: Act,
    selected: &BTreeSet<String>,
) -> v1::ActOnTasksRequest {
    let mut request = v1::ActOnTasksRequest {
        act: act.into(),
        request_id: format!("action-{group}"),
        page_size: client.rng.chance(1, 2).then_some(2),
        ..Default::default()
    };
    if client.rng.chance(1, 3) {
        request.ids.extend(selected.iter().cloned());
    } else {
        let tag = vec![format!("group={group}"), "side=in".to_owned()];
        request.filter = Some(v1::ListTasksRequest { tag, ..Default::default() });
    }
    request
}

impl Action<'_> {
    /// S66: a dry run counts exactly the selected tasks, and changes none.
    async fn preview(&mut self, client: &mut FeatureClient) -> Verdict {
        let request = v1::ActOnTasksRequest { dry_run: true, ..self.request.clone() };
        let Ok(reply) = client.call(&request).await else { return Ok(()) };
        let changed = self.s65_only_selected_tasks_change(client, &reply)?;
        hold!("S66", changed == 0, "{request:?} changes {changed} tasks");
        if !reply.partial && !reply.capped {
            let count = self.selected.len() as u32;
            hold!("S66", reply.count == count, "{reply:?} does not count {:?}", self.selected);
            (self.request.as_of, self.request.seen) = (Some(reply.as_of), reply.seen);
            client.hit(coverage::BULK_PREVIEWED);
        }
        Ok(())
    }

    /// S66: the replies count no task that is unchanged, and leave none out without saying so.
    /// Returns whether all selected tasks have changed.
    async fn apply(&mut self, client: &mut FeatureClient) -> Result<bool, Violation> {
        // A node resends a request with `as_of` by itself, and may not learn the first try's count.
        let mut is_count_exact = self.request.as_of.is_none();
        let (mut done, mut claims_all) = (0, true);
        loop {
            let reply = match client.call(&self.request).await {
                Ok(reply) => reply,
                Err(reason) => {
                    self.request.retry |= is_unknown(&reason);
                    client.back_off().await;
                    continue;
                }
            };
            done += reply.done;
            claims_all &= !reply.partial && reply.refused == 0;
            is_count_exact &= !self.request.retry && reply.refused == 0;
            let changed = self.s65_only_selected_tasks_change(client, &reply)?;
            let is_true = if is_count_exact { done == changed } else { done <= changed };
            let request = &self.request;
            hold!("S66", is_true, "{done} done, {changed} changed: {reply:?} to {request:?}");
            if reply.next_page_token.is_empty() {
                let is_complete = changed as usize == self.selected.len();
                hold!("S66", is_complete || !claims_all, "{reply:?} ends {request:?} at {changed}");
                self.count_probes(client, done);
                return Ok(is_complete);
            }
            self.request.page_token = reply.next_page_token;
        }
    }

    fn count_probes(&self, client: &FeatureClient, done: u32) {
        let request = &self.request;
        let probe = match request.act() {
            Act::Cancel => coverage::BULK_CANCELLED,
            Act::Retry => coverage::BULK_RETRIED,
            Act::Delete | Act::Erase => coverage::BULK_DELETED,
            Act::Pause | Act::Resume | Act::Unspecified => coverage::BULK_PAUSED_OR_RESUMED,
        };
        let probes = [
            (probe, done > 0),
            (coverage::BULK_PAGED, !request.page_token.is_empty()),
            (coverage::BULK_RESENT, request.retry),
        ];
        probes.into_iter().filter(|it| it.1).for_each(|(probe, _)| client.hit(probe));
    }

    /// S65: the action has changed only selected tasks, each once, and the reply names no other.
    /// Returns the number of changed tasks.
    fn s65_only_selected_tasks_change(
        &self,
        client: &FeatureClient,
        reply: &v1::ActOnTasksResponse,
    ) -> Result<u32, Violation> {
        let (books, request, mut changed) = (client.books(), &self.request, 0);
        for id in reply.first.iter().chain(reply.faults.iter().map(|fault| &fault.id)) {
            hold!("S66", self.selected.contains(id), "the reply to {request:?} names {id}");
        }
        for (id, before) in self.before {
            let now = Marks::of(books.chain.ledger(), id);
            let has_acted = self.selected.contains(id) && now == before.after(request.act());
            hold!(
                "S65",
                has_acted || now == *before,
                "{id}: {before:?}, then {now:?}: {request:?}"
            );
            changed += u32::from(has_acted);
        }
        Ok(changed)
    }
}

pub(super) fn register(handlers: Handlers, script: &Script) -> Result<Handlers, HandlerError> {
    script.register(handlers, FAILING, run_task)
}

async fn run_task(script: Script, handle: TaskHandle) -> Result<Bytes, TaskError> {
    let _running = script.begin(&handle.assignment);
    Err(TaskError::fatal("declined"))
}
