//! Finds troubles: problems with tasks that need an operator, each with a summary and advice.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::group::{SCAN_MAX, TroubleGroup, TroubleText, because};
use super::{calendars, durable};
use crate::api::{FailingType, RecentFailures, Reply, Trouble, TroubleCause, TroubleKind, pattern};
use crate::leader::Leader;
use crate::limits;
use crate::spec::text::{shell_operand, shell_option};
use crate::state::State;
use crate::state::view::{PauseView, TaskStatus};
use crate::stored_text;
use crate::time::Now;

/// A pause that has lasted longer is reported, because it may be forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(86_400);
/// A missed fire time is reported until the schedule's next run, but no longer than a weekend.
const MISSED_FOR: Duration = Duration::from_secs(3 * 86_400);
/// A schedule is reported after skipping this many fire times in a row.
const SKIPPED_MIN: u32 = 3;

impl Leader {
    pub fn troubles(&self, now: Now, state: &State, recent: &RecentFailures) -> Reply {
        let mut troubles = failing(state);
        troubles.extend(recent.failing(now.wall, state).iter().map(failing_type));
        troubles.extend(missed(now, state));
        troubles.extend(self.waiting(now, state));
        troubles.extend(busy(state));
        troubles.extend(durable::failed_compensations(state));
        troubles.extend(durable::journals(state));
        troubles.extend(calendars::troubles(now.wall, state));
        let (paused, more) = paused(now, state);
        troubles.extend(paused);
        troubles.sort_by_key(|trouble| (trouble.kind, trouble.since));
        let more = more || !self.workers.sessions().may_scan() || recent.is_capped();
        let more = more || state.troubled_journals().nth(SCAN_MAX).is_some();
        let more = more || state.calendar_users(0).nth(calendars::USERS_MAX).is_some();
        let more = more || state.failed_compensations().len() >= limits::FAILED_COMPENSATIONS_MAX;
        let capped =
            more || state.failing_len().max(state.busy_len()).max(state.missed_len()) > SCAN_MAX;
        Reply::Troubles { troubles, capped }
    }
}

/// Failing schedules, grouped by the pattern of their error.
fn failing(state: &State) -> Vec<Trouble> {
    let mut groups: BTreeMap<String, (TroubleGroup, u32, String)> = BTreeMap::new();
    for schedule in state.failing().take(SCAN_MAX) {
        let failed = schedule.last_run.filter(|run| run.status == TaskStatus::Failed);
        let error = failed.map_or("", |run| &*run.reason).lines().next().unwrap_or_default();
        let (group, _, _) = groups
            .entry(pattern(error))
            .or_insert_with(|| (TroubleGroup::new(), schedule.failures, error.into()));
        group.add(state, schedule.since, schedule.id);
    }
    let reported = groups.into_values().filter_map(|(group, failures, error)| {
        let why = because(&error);
        let one = match failures {
            1 => format!("the latest run failed{why}"),
            times => format!("failed {times} times in a row{why}"),
        };
        let trouble = group.into_trouble(
            TroubleKind::Failing,
            |id| TroubleText::new(one, format!("see the output with `dtask task logs {id}`")),
            |count| {
                let summary = format!("{count} schedules are failing{why}");
                TroubleText::new(summary, "list them with `dtask task list --failing`")
            },
        )?;
        Some(Trouble { error: stored_text::display(&error).into(), ..trouble })
    });
    reported.collect()
}

/// The trouble for one-off tasks of one queue and type. It names the task that failed last.
fn failing_type(failing: &FailingType<'_>) -> Trouble {
    let FailingType { queue, kind, failed, retrying, succeeded, since, task, error } = *failing;
    let count = failed + retrying;
    let what = match (failed, retrying) {
        (_, 0) => "failed in the last hour".into(),
        (0, _) => "failed and will be retried".into(),
        (_, _) => format!("failed in the last hour, of which {retrying} will be retried"),
    };
    let summary = format!(
        "{count} of {} one-off runs of type {kind} in queue {queue} {what}{}{}",
        count + succeeded,
        if count > 1 && !error.is_empty() { "; latest error" } else { "" },
        because(error)
    );
    let advice = format!(
        "see the latest failure with `dtask task get {}`, or all errors with `dtask errors {} {}`",
        task.id,
        shell_option("--queue", queue),
        shell_option("--type", kind)
    );
    let trouble = TroubleText::new(summary, advice).trouble(TroubleKind::Failing, since, count);
    let (cause, error) = (Some(TroubleCause::OneOffTasks), stored_text::display(error).into());
    Trouble { cause, error, tasks: [task.clone()].into(), ..trouble }
}

/// Schedules whose latest open fire time was skipped by `misfire` or `catch_up`.
fn missed(now: Now, state: &State) -> Option<Trouble> {
    let mut group = TroubleGroup::new();
    for (id, missed) in state.missed(SCAN_MAX) {
        if now.wall.since(missed.skipped_at) <= MISSED_FOR {
            group.add(state, missed.fire_time, id);
        }
    }
    let since = group.since;
    let trouble = group.into_trouble(
        TroubleKind::Skipping,
        |id| {
            TroubleText::new(
                format!("the fire time {since} was missed and did not run"),
                format!("run it with `dtask task backfill {id} --from {since}`"),
            )
        },
        |count| {
            TroubleText::new(
                format!("{count} schedules missed their latest fire time"),
                "find it with `dtask task runs ID` and run it with `dtask task backfill ID --from \
                 TIME`",
            )
        },
    )?;
    Some(Trouble { cause: Some(TroubleCause::MissedFire), ..trouble })
}

/// Schedules whose runs outlast their next fire time.
fn busy(state: &State) -> Vec<Trouble> {
    let (mut overrunning, mut skipping) = (TroubleGroup::new(), TroubleGroup::new());
    for schedule in state.busy().take(SCAN_MAX) {
        if schedule.skips && schedule.later >= SKIPPED_MIN {
            skipping.add(state, schedule.since, schedule.id);
        } else if schedule.running {
            overrunning.add(state, schedule.since, schedule.id);
        }
    }
    let advice = "lengthen the interval or set a --timeout";
    let overrunning = overrunning.into_trouble(
        TroubleKind::Overrunning,
        |_| TroubleText::new("the previous run was still running at the next fire time", advice),
        |count| {
            TroubleText::new(
                format!("{count} schedules were still running at their next fire time"),
                advice,
            )
        },
    );
    let skipping = skipping.into_trouble(
        TroubleKind::Skipping,
        |id| {
            TroubleText::new(
                "fire times are being skipped because an earlier run has not finished",
                format!(
                    "find that run with `dtask task runs {id}` and stop it with `dtask task cancel \
                     {id} --run N`"
                ),
            )
        },
        |count| {
            TroubleText::new(
                format!(
                    "{count} schedules are skipping fire times because earlier runs have not \
                     finished"
                ),
                "find those runs with `dtask task runs ID`",
            )
        },
    );
    overrunning.into_iter().chain(skipping).collect()
}

/// Tasks and queues that have been paused for more than a day, and whether the scan was cut short.
fn paused(now: Now, state: &State) -> (Vec<Trouble>, bool) {
    let old = |pause: &PauseView| now.wall.since(pause.since) > FORGOTTEN_AFTER;
    let note = |pause: &PauseView| because(&pause.note);
    let queues = state.paused_queues().filter(|(_, pause)| old(pause)).map(|(queue, pause)| {
        let (what, advice) = match queue {
            "" if stored_text::superseded_by(&pause.note).is_some() => {
                ("the cluster".into(), "stop its nodes".into())
            }
            "" => ("the cluster".into(), "resume it with `dtask cluster resume`".into()),
            queue => (
                format!("queue {queue}"),
                format!("resume it with `dtask queue resume {}`", shell_operand(queue)),
            ),
        };
        let text = TroubleText::new(format!("{what} is paused{}", note(pause)), advice);
        text.trouble(TroubleKind::Paused, pause.since, 1)
    });
    let mut troubles: Vec<Trouble> = queues.collect();
    let (tasks, more) = state.paused_tasks(SCAN_MAX);
    let (mut group, mut why) = (TroubleGroup::new(), String::new());
    for (id, pause) in tasks.into_iter().filter(|(_, pause)| old(pause)) {
        group.add(state, pause.since, id);
        why = note(pause);
    }
    troubles.extend(group.into_trouble(
        TroubleKind::Paused,
        |id| {
            TroubleText::new(
                format!("the task is paused{why}"),
                format!("resume it with `dtask task resume {id}`"),
            )
        },
        |count| {
            TroubleText::new(
                format!("{count} tasks are paused"),
                "resume one with `dtask task resume ID`",
            )
        },
    ));
    (troubles, more)
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;

    use super::*;
    use crate::id::IndexKey;
    use crate::leader::tests::{at, create, leading, profile, schedule_with};
    use crate::spec::RecurrenceRule;
    use crate::state::command::entry::EntryBuilder;
    use crate::state::{Applied, Changes, Command, Create, Start};

    /// A state with a run that no worker can take, and a paused schedule.
    fn waiting() -> State {
        let mut state = State::new(IndexKey([7; 16]));
        let mut changes = Changes::default();
        let mut entry = EntryBuilder::new(1, at(0).wall);
        entry.intern(&profile());
        entry.push(&Command::Create(create("stuck", None)));
        let recurrence =
            Box::new(schedule_with(RecurrenceRule::Every { period_ms: 60_000, start: None }));
        let start =
            Start::Recurring { recurrence, next: Some(at(60).wall), position: Default::default() };
        entry.push(&Command::Create(Create { start, ..create("paused", None) }));
        state.apply(1, &entry.finish(), &mut changes).expect("the level is supported");
        let Some(Applied::Created { task: target, .. }) = changes.answers.last().copied() else {
            panic!("{:?}", changes.answers)
        };
        let mut entry = EntryBuilder::new(1, at(0).wall);
        entry.push(&Command::Pause { target, note: "holidays" });
        changes.clear();
        state.apply(2, &entry.finish(), &mut changes).expect("the level is supported");
        state
    }

    #[test]
    fn late_runs_and_old_pauses_are_reported() {
        let state = waiting();
        let leader = leading(&state);
        let reported =
            |seconds| match leader.troubles(at(seconds), &state, &RecentFailures::default()) {
                Reply::Troubles { troubles, capped: false } => troubles,
                other => panic!("{other:?}"),
            };
        assert_eq!(reported(10), []);
        let late = reported(11);
        let [stuck] = &late[..] else { panic!("{late:?}") };
        assert_eq!((stuck.kind, stuck.since, stuck.count), (TroubleKind::NoWorker, at(0).wall, 1));
        let [task] = &stuck.tasks[..] else { panic!("{stuck:?}") };
        assert_eq!([&*task.id, &*task.name, &*task.kind], ["stuck", "stuck", "exec"]);
        assert!(stuck.advice.contains("--allow-exec"), "{}", stuck.advice);
        let forgotten = reported(86_401).pop().expect("both");
        assert_eq!((forgotten.kind, &*forgotten.tasks[0].id), (TroubleKind::Paused, "paused"));
        assert!(forgotten.summary.contains("holidays"), "{}", forgotten.summary);
    }

    #[test]
    fn superseded_cluster_is_not_advised_to_resume() {
        let advice = |note: &str| {
            let mut state = State::new(IndexKey([7; 16]));
            let mut entry = EntryBuilder::new(1, at(0).wall);
            entry.push(&Command::SetQueuePause { queue: "", pause: Some(note) });
            state
                .apply(1, &entry.finish(), &mut Changes::default())
                .expect("the level is supported");
            paused(at(86_401), &state).0.remove(0).advice
        };
        assert_eq!(advice("maintenance"), "resume it with `dtask cluster resume`");
        assert_eq!(
            advice(&stored_text::superseded_note(crate::id::ClusterId(1))),
            "stop its nodes"
        );
    }
}
