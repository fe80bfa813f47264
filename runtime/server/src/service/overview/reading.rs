//! What the metrics page shows of the moment. It is read every few seconds, perhaps by several
//! readers, so nothing here goes through all tasks: lines are counted already, and schedules are
//! looked at once a minute, a few at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dtask_client::api::{Fault, when};
use dtask_core::ask::{NodeView, QueueView, Reply, Request, TaskFilter, WorkerView};
use dtask_core::namespace;
use dtask_core::state::view::{TaskView, WaitCode};
use dtask_core::time::Timestamp;
use tokio::time::Instant;

use super::due::success_due;
use crate::convert::views;
use crate::host::metrics::{Format, MemberHealth, Reading};
use crate::service::{Api, No, odd};

/// Queues that have a metric of their own: names are the callers', and each is a series.
const QUEUES_MAX: usize = 100;
/// Schedules that have one.
const SCHEDULES_MAX: usize = 1_000;
/// Schedules in one answer of the node: its thread has other work.
const STEP: u32 = 500;
/// Answers among whose schedules those with a metric are chosen.
const STEPS_MAX: usize = 20;
/// For how long a choice holds.
const HOLDS: Duration = Duration::from_secs(60);

/// A schedule's times, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Times {
    last_success: i64,
    success_due: Option<i64>,
}

/// Ids of schedules with their times.
type Latest = Vec<(String, Times)>;

/// When schedules last succeeded, and when that was looked up.
#[derive(Debug, Default)]
pub(in crate::service) struct Successes(Mutex<Option<(Instant, Latest)>>);

/// Schedules by how much they matter, then by their ids, with their times.
type Ranked = BTreeMap<(u8, String), Times>;

impl Api {
    /// The content type and the body of `/metrics`, for a request with these `Accept` headers.
    pub async fn metrics_page(&self, accept: &[&str]) -> Result<(&'static str, String), Fault> {
        let format = Format::negotiate(accept.iter().copied());
        let reading = self.reading().await?;
        Ok((format.content_type(), self.status.metrics().render(reading, format)))
    }

    /// What the metrics page shows of the moment.
    pub async fn reading(&self) -> Result<Reading, Fault> {
        let view = match self.ask_here(Request::Cluster).await? {
            Reply::Cluster(view) => view,
            reply => return Err(odd(&reply)),
        };
        let own = view.nodes.iter().find(|node| node.id == view.node);
        let mut reading = Reading {
            term: view.term,
            is_leader: view.leader == Some(view.node),
            applied_index: view.applied_index,
            history_lag: view.history_lag,
            history_age: Duration::from_millis(match self.history {
                Some(_) => view.history_age_ms,
                None => 0,
            }),
            live_tasks: view.live_tasks,
            clock_offset_ms: own.and_then(|node| node.clock_offset_ms).unwrap_or_default(),
            diverged: own.is_some_and(|node| node.diverged),
            has_leader: view.leader.is_some(),
            history_full: view.history_full,
            cluster_paused: view.paused.is_some(),
            ..Reading::default()
        };
        if reading.is_leader {
            let health = |node: &NodeView| MemberHealth {
                id: node.id.0,
                up: node.id == view.node || node.alive == Some(true),
                behind: node.behind,
            };
            reading.members = view.nodes.iter().map(health).collect();
            let full = view.full_namespaces.iter().take(QUEUES_MAX);
            reading.full_namespaces = full.map(ToString::to_string).collect();
            self.read_as_leader(&mut reading).await?;
        }
        Ok(reading)
    }

    /// What only the leader tells, or a sum over nodes would count it several times.
    async fn read_as_leader(&self, reading: &mut Reading) -> Result<(), Fault> {
        let workers = match self.put(Request::Workers).await {
            Ok(Reply::Workers(workers)) => workers,
            Ok(reply) => return Err(odd(&reply)),
            // It has stepped down since.
            Err(No::Refused(_) | No::AskLeader(_)) => return Ok(()),
        };
        let mut queues = match self.ask_here(Request::Queues { stale: true }).await? {
            Reply::Queues(queues) => queues,
            reply => return Err(odd(&reply)),
        };
        // The one without a name is the cluster.
        queues.retain(|queue| !queue.name.is_empty());
        let connected = workers.iter().filter(|worker| worker.connected);
        reading.slots = Some(connected.fold((0, 0), |(taken, free), worker| {
            let idle = worker.slots.saturating_sub(worker.used_slots);
            (taken + u64::from(worker.used_slots), free + u64::from(idle))
        }));
        reading.waiting = waiting(&queues, &workers);
        reading.queues = largest(queues.iter().map(|queue| (&*queue.name, queue.ready)));
        let now = when::now();
        reading.oldest = largest(queues.iter().filter_map(|queue| {
            let since = queue.types.iter().map(|of_type| of_type.since).min()?;
            Some((&*queue.name, now.since(since).as_secs()))
        }));
        let paused = queues.iter().filter(|queue| queue.paused.is_some());
        let paused: BTreeSet<&str> = paused.map(|queue| &*queue.name).collect();
        let waiting = reading.oldest.iter().map(|(queue, _)| queue);
        reading.paused_queues =
            waiting.filter(|it| paused.contains(it.as_str())).cloned().collect();
        for (task, times) in self.successes().await? {
            reading.due.extend(times.success_due.map(|due| (task.clone(), due)));
            reading.successes.push((task, times.last_success));
        }
        Ok(())
    }

    /// When schedules last succeeded.
    async fn successes(&self) -> Result<Latest, Fault> {
        let known = |kept: &Successes| {
            let kept = kept.0.lock().unwrap_or_else(PoisonError::into_inner);
            let kept = kept.as_ref().filter(|(at, _)| at.elapsed() < HOLDS);
            kept.map(|(_, successes)| successes.clone())
        };
        if let Some(successes) = known(&self.successes) {
            return Ok(successes);
        }
        let mut ranked = Ranked::new();
        // Those that fail stand in a set of their own, and are found among however many others.
        self.rank_schedules(true, &mut ranked).await?;
        if ranked.len() < SCHEDULES_MAX {
            self.rank_schedules(false, &mut ranked).await?;
        }
        let chosen = ranked.into_iter().take(SCHEDULES_MAX);
        let successes: Vec<_> = chosen.map(|((_, id), at)| (id, at)).collect();
        *self.successes.0.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((Instant::now(), successes.clone()));
        Ok(successes)
    }

    /// Adds schedules, all or only those that fail, as far as one look goes.
    async fn rank_schedules(&self, failing: bool, ranked: &mut Ranked) -> Result<(), Fault> {
        let mut next = Some(0);
        for _ in 0..STEPS_MAX {
            let Some(cursor) = next else { break };
            let filter = TaskFilter { recurring: true, failing, ..TaskFilter::default() };
            let (ids, filter) = (None, Box::new(filter));
            let question = Request::Tasks { ids, filter, cursor, limit: STEP, stale: true };
            match self.ask_here(question).await? {
                Reply::Tasks { tasks, next: on, .. } => {
                    ranked.extend(tasks.iter().filter_map(rank));
                    next = on;
                }
                reply => return Err(odd(&reply)),
            }
        }
        Ok(())
    }
}

/// A schedule's place and its times. One that is paused is not expected to succeed.
fn rank(task: &TaskView) -> Option<((u8, String), Times)> {
    let rank = match (task.consecutive_failures, &*task.profile.about.owner) {
        (0, "") => 2,
        (0, _) => 1,
        (1.., _) => 0,
    };
    // One that never has was expected to since it was made: an alert needs no second rule for it.
    let at = task.last_success_at.unwrap_or(task.created_at);
    let key = (rank, task.id.to_string());
    let seconds = |at: Timestamp| at.as_micros().div_euclid(1_000_000);
    let times = || Times { last_success: seconds(at), success_due: success_due(task).map(seconds) };
    task.paused.is_none().then(|| (key, times()))
}

/// The queues with the largest numbers.
fn largest<'a>(numbers: impl Iterator<Item = (&'a str, u64)>) -> Vec<(String, u64)> {
    let mut numbers: Vec<_> = numbers.collect();
    numbers.sort_unstable_by_key(|(queue, number)| (Reverse(*number), *queue));
    numbers.truncate(QUEUES_MAX);
    numbers.into_iter().map(|(queue, number)| (queue.to_owned(), number)).collect()
}

/// How many runs stand in line, by why they do not start.
fn waiting(queues: &[QueueView], workers: &[WorkerView]) -> BTreeMap<&'static str, u64> {
    // Many workers offer the same.
    let takes = workers.iter().filter(|worker| worker.connected && !worker.draining);
    let offers: BTreeSet<_> = takes.map(|worker| (&worker.queues, &worker.kinds)).collect();
    let has = |names: &[Box<str>], name: &str| names.iter().any(|own| **own == *name);
    let is_served = |queue: &str, kind: &str| {
        offers.iter().any(|(queues, kinds)| namespace::covers(queues, queue) && has(kinds, kind))
    };
    let mut waiting = BTreeMap::new();
    for queue in queues {
        for of_type in &queue.types {
            let why = match queue.held {
                Some(why) => why,
                None if is_served(&queue.name, &of_type.kind) => WaitCode::NoFreeSlot,
                None => WaitCode::NoWorkerForType,
            };
            *waiting.entry(views::wait_word(why)).or_default() += of_type.ready;
        }
        if queue.behind > 0 {
            *waiting.entry(views::wait_word(WaitCode::KeyLimit)).or_default() += queue.behind;
        }
    }
    waiting
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_core::spec::About;
    use dtask_core::state::TypeView;
    use dtask_core::state::view::TaskStatus;

    use super::*;
    use crate::service::tests::task;

    #[test]
    fn what_waits_is_counted_by_what_it_waits_for() {
        let queue = |name: &str, held, types: &[(&str, u64)]| QueueView {
            name: name.into(),
            paused: None,
            concurrency: None,
            rate: None,
            per_key: None,
            running: 0,
            ready: types.iter().map(|(_, ready)| ready).sum(),
            behind: u64::from(name == "shop") * 17,
            held,
            work: Vec::new(),
            types: types
                .iter()
                .map(|&(kind, ready)| TypeView { kind: kind.into(), ready, since: Timestamp::MAX })
                .collect(),
        };
        let worker = |kind: &str, queues: &[&str], draining| WorkerView {
            name: "w".into(),
            instance: 1,
            slots: 1,
            running: 1,
            used_slots: 1,
            unresponsive: false,
            kinds: vec![kind.into()],
            queues: queues.iter().map(|&queue| queue.into()).collect(),
            labels: Vec::new(),
            draining,
            connected: true,
            silent_ms: 0,
        };
        let queues = [
            queue("mail", None, &[("send", 5), ("sort", 7)]),
            queue("night", Some(WaitCode::PausedQueue), &[("send", 11)]),
            queue("shop", None, &[("send", 13)]),
        ];
        let workers =
            [worker("send", &["mail"], false), worker("sort", &[], true), worker("x", &[], false)];
        let counted: Vec<_> = waiting(&queues, &workers).into_iter().collect();
        let expected = [
            ("key_limit", 17),
            ("no_free_slot", 5),
            ("no_worker_for_type", 20),
            ("paused_queue", 11),
        ];
        assert_eq!(counted, expected);
    }

    #[test]
    fn schedules_that_fail_come_first_then_those_that_somebody_owns() {
        let plain = task(TaskStatus::Waiting);
        let mut owned = plain.clone();
        let mut profile = (*owned.profile).clone();
        profile.about = About { owner: "billing".into(), ..About::default() };
        owned.profile = profile.into();
        let last_success_at = Some(Timestamp::from_micros(7_900_000));
        let failing = TaskView { consecutive_failures: 2, last_success_at, ..owned.clone() };
        let told = [&failing, &owned, &plain].map(|task| rank(task).expect("it goes on"));
        // The two that never succeeded count from their creation.
        assert_eq!(told.map(|((rank, _), at)| (rank, at.last_success)), [(0, 7), (1, 1), (2, 1)]);
        let pause = dtask_core::state::view::PauseView { since: Timestamp::MAX, note: "".into() };
        assert_eq!(rank(&TaskView { paused: Some(pause), ..plain }), None);
    }
}
