//! S46: `dtask troubles` lists exactly the problems that the ledger has. A leader without workers
//! is asked about the reference state, also as if days had passed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::api::{RecentFailures, Reply, Trouble, TroubleCause, TroubleKind};
use dtask_core::id::{ClusterId, NodeId, RecordRef, Serial};
use dtask_core::leader::{HistoryPacing, Leader, LeaderConfig};
use dtask_core::spec::ReasonCode;
use dtask_core::spec::workflows::steps;
use dtask_core::state::State;
use dtask_core::state::view::{RunCause, TaskStatus};
use dtask_core::time::{Instant, Now, Timestamp};

use super::Ledger;
use crate::check::{Verdict, Violation, hold};

const DAY: Duration = Duration::from_secs(86_400);
/// The most tasks that a trouble lists, and that a request scans.
const LISTED_MAX: usize = 20;
const SCAN_MAX: usize = 2_000;

/// The tasks of each kind of trouble, with the time at which it began if the ledger knows that.
type Affected<'a> = BTreeMap<(TroubleKind, &'a str), Vec<Option<Timestamp>>>;

fn ask(state: &State, recent: &RecentFailures, wall: Timestamp) -> Reply {
    let config = LeaderConfig {
        cluster: ClusterId(1),
        node: NodeId(1),
        member: Default::default(),
        heartbeat: Duration::from_secs(1),
        inflight_bytes_max: 0,
        delivery_bytes_max: 0,
        outbox_bytes_max: 0,
        finished_kept: 0,
        history_pacing: HistoryPacing::DEFAULT,
    };
    let now = Now { mono: Instant::default(), wall };
    Leader::new(config, 1, now).troubles(now, state, recent)
}

impl Ledger {
    pub fn s46_troubles_are_exact(&self, state: &State, recent: &RecentFailures) -> Verdict {
        let ahead = [5, 660, 86_390, 4 * 86_400][(self.index / 32 % 4) as usize];
        let now = self.at + Duration::from_secs(ahead);
        let Reply::Troubles { troubles, capped } = ask(state, recent, now) else {
            return Err(Violation::new("S46", "a request for troubles gets another reply"));
        };
        let is_sorted = troubles.is_sorted_by_key(|it| (it.kind, it.since));
        hold!(
            "S46",
            is_sorted && (!capped || self.records.len() > SCAN_MAX),
            "{capped} {troubles:?}"
        );
        let failing = recent.failing(now, state);
        self.s46_failures_are_counted(now, &failing)?;
        let mut types: Vec<_> =
            failing.iter().map(|it| (it.since, it.failed + it.retrying)).collect();
        let pauses = self.queue_pauses.values().map(|(_, pause)| pause.since);
        let mut pauses: Vec<_> = pauses.filter(|since| now.since(*since) > DAY).collect();
        types.sort_by_key(|(since, _)| *since);
        pauses.sort_unstable();
        let is_type = |it: &&Trouble| it.cause == Some(TroubleCause::OneOffTasks);
        let is_queue = |it: &&Trouble| it.kind == TroubleKind::Paused && it.tasks.is_empty();
        let is_right =
            troubles.iter().filter(is_type).map(|it| (it.since, it.count)).eq(types.clone())
                && troubles.iter().filter(is_queue).map(|it| it.since).eq(pauses.clone());
        hold!("S46", is_right, "{types:?} fail and {pauses:?} are old pauses: {troubles:?}");
        self.check_divergences(&troubles)?;
        self.s46_failed_compensations_are_exact(&troubles)?;
        self.s46_calendar_troubles_are_exact(&troubles, now)?;
        let (waiting, rest): (Vec<_>, Vec<_>) = (troubles.iter())
            .filter(|it| !is_type(it) && !is_queue(it))
            .filter(|it| it.kind != TroubleKind::CompensationFailed)
            .filter(|it| !matches!(it.kind, TroubleKind::JournalDiverged | TroubleKind::Calendar))
            .partition(|it| matches!(it.kind, TroubleKind::Late | TroubleKind::NoWorker));
        self.check_waiting(state, now, &waiting)?;
        if capped { Ok(()) } else { self.check_tasks(now, &rest) }
    }

    /// The runs whose latest attempt diverged are reported, until they record an entry.
    fn check_divergences(&self, troubles: &[Trouble]) -> Verdict {
        let diverged = self.unfinished().filter(|(_, run)| run.divergence().is_some());
        let ids = Vec::from_iter(diverged.map(|(_, run)| &run.id));
        let shown = || troubles.iter().filter(|it| it.kind == TroubleKind::JournalDiverged);
        let is_right = shown().map(|it| it.count).sum::<u64>() == ids.len() as u64
            && shown().flat_map(|it| &it.tasks).all(|task| ids.contains(&&task.id));
        hold!("S46", is_right, "{ids:?} have diverged: {troubles:?}");
        Ok(())
    }

    /// The runs that only lack a worker are reported once they have waited for 10 seconds.
    fn check_waiting(&self, state: &State, now: Timestamp, troubles: &[&Trouble]) -> Verdict {
        let ready = self.unfinished().filter(|(serial, run)| {
            state.is_ready(RecordRef { slot: run.slot, serial: Serial(*serial) })
                && !self.is_paused(&run.profile.queue)
                && !self.is_key_full(run)
        });
        let ready: Vec<_> = ready.map(|(_, run)| run).collect();
        let is_late = |since| now.since(since) > Duration::from_secs(10);
        for it in troubles {
            let is_right = is_late(it.since)
                && (1..=LISTED_MAX.min(it.count as usize)).contains(&it.tasks.len())
                && it.tasks.windows(2).all(|pair| pair[0].id != pair[1].id)
                && (it.count > it.tasks.len() as u64
                    || it.tasks.iter().any(|task| task.since == it.since))
                && !it.advice.contains("--label")
                && ready.iter().any(|run| {
                    let is_workflow = *run.profile.kind == *steps::KIND;
                    run.id == it.tasks[0].id && is_workflow == (it.kind == TroubleKind::Late)
                });
            hold!("S46", is_right, "at {now}: {it:?}");
        }
        let (count, due) = (troubles.iter().map(|it| it.count).sum::<u64>(), ready.len() as u64);
        hold!("S46", count == due || count < due && !is_late(self.at), "{due} wait: {troubles:?}");
        Ok(())
    }

    /// Compares the failing, overrunning and skipping schedules, and the paused tasks.
    fn check_tasks(&self, now: Timestamp, troubles: &[&Trouble]) -> Verdict {
        let (mut expected, mut unsure) = (Affected::new(), BTreeSet::new());
        let mut expect = |kind, id, since| expected.entry((kind, id)).or_default().push(since);
        for task in self.paused() {
            let since = task.visible.pause.as_ref().map(|it| it.since);
            unsure.extend(task.done.map(|_| (TroubleKind::Paused, &*task.id)));
            if since.is_some_and(|since| now.since(since) > DAY) {
                expect(TroubleKind::Paused, &*task.id, since);
            }
        }
        for (serial, task) in self.live_schedules() {
            let (id, count) = (&*task.id, task.runs.len() as u32);
            if task.failures > 0 {
                expect(
                    TroubleKind::Failing,
                    id,
                    task.visible.last_failure_at.filter(|_| task.failures == 1),
                );
            }
            if let Some(run) = self.missed_run(serial).filter(|_| task.paused.is_none())
                && run.finished_at.is_some_and(|at| now.since(at) <= 3 * DAY)
            {
                expect(TroubleKind::Skipping, id, Some(run.scheduled_for));
            }
            let Some(oldest) = self.unfinished_runs(serial).first().map(|it| &self.records[it])
            else {
                continue;
            };
            let runs = || (1..=count).rev().filter_map(|number| self.numbered_run(task, number));
            let later = count - oldest.run_number();
            // After an edit or a manual run, a later run does not prove that a fire time has passed.
            if task.revision > 1
                || runs().take(later as usize + 1).any(|it| it.cause != RunCause::Schedule)
            {
                unsure.extend([(TroubleKind::Skipping, id), (TroubleKind::Overrunning, id)]);
            }
            let last = runs().find(|it| it.finished_at.is_some());
            let last = last.filter(|it| it.reason_code() != Some(ReasonCode::Closed));
            if later >= 3 && last.is_some_and(|it| it.status == TaskStatus::Skipped) {
                expect(TroubleKind::Skipping, id, Some(oldest.visible.scheduled_for));
            } else if later > 0 && oldest.open.is_some() {
                expect(TroubleKind::Overrunning, id, Some(oldest.visible.scheduled_for));
            }
        }
        for it in troubles {
            let (earliest, is_cut) =
                (it.tasks.iter().map(|it| it.since).min(), it.count > LISTED_MAX as u64);
            let is_right = it.tasks.len() == LISTED_MAX.min(it.count as usize)
                && (earliest == Some(it.since) || is_cut && earliest > Some(it.since));
            hold!("S46", is_right, "{it:?} does not add up");
            for task in it.tasks.iter().filter(|task| !unsure.contains(&(it.kind, &*task.id))) {
                let times = expected.entry((it.kind, &*task.id)).or_default();
                // A deleted schedule that is still stopping can share its id with a new one.
                let find = |wanted| times.iter().position(|since| *since == wanted);
                let place = find(Some(task.since)).or_else(|| find(None));
                hold!("S46", place.is_some(), "at {now}, {} has {times:?}: {it:?}", task.id);
                place.map(|place| times.swap_remove(place));
            }
        }
        let is_cut =
            |kind| troubles.iter().any(|it| it.kind == kind && it.count > LISTED_MAX as u64);
        expected.retain(|key, times| !times.is_empty() && !unsure.contains(key) && !is_cut(key.0));
        hold!("S46", expected.is_empty(), "at {now}, {expected:?} is missing from {troubles:?}");
        Ok(())
    }
}
