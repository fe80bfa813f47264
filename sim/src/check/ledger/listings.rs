//! S66 for replies to reads: tasks, listings with their filters, and queues.

use std::collections::BTreeSet;

use dtask_core::api::{QueueView, Reply, Request, TaskFilter};
use dtask_core::state::view::{TaskStatus, TaskView, WaitCode};

use super::access::queue_matches;
use super::views::hold_fields;
use super::{Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, hold};

impl Ledger {
    /// S66 for a read that a node answered from a state with exactly the ledger's entries.
    pub fn s66_reply_matches(&self, request: &Request, reply: &Reply) -> Verdict {
        match (request, reply) {
            (Request::Task { id, .. }, Reply::Task(view)) => {
                let serial = Some(view.serial);
                hold_fields!("S66", id, serial == self.by_id.get(id).copied());
                self.s66_task_matches(view, true)
            }
            (
                Request::Attempts { id, with_output, .. },
                Reply::Attempts { task, runs, attempts, .. },
            ) => {
                self.s66_task_matches(task, false)?;
                runs.iter().try_for_each(|run| self.s66_run_matches(task.serial, run))?;
                for run in self.unfinished_runs(task.serial).iter().map(|run| &self.records[run]) {
                    let is_listed = runs.iter().any(|it| it.run.0 == run.run_number())
                        && run.open.is_none_or(|open| attempts.iter().any(|it| it.token == open));
                    hold!("S66", is_listed, "the runs and attempts of {id} lack {run:?}");
                }
                attempts
                    .iter()
                    .try_for_each(|it| self.s66_attempt_matches(it, *with_output == Some(it.token)))
            }
            (Request::Tasks { ids: Some(_), .. }, Reply::Tasks { tasks, .. }) => {
                tasks.iter().try_for_each(|task| self.s66_task_matches(task, false))
            }
            (Request::Tasks { filter, cursor, limit, .. }, Reply::Tasks { tasks, next, .. }) => {
                self.s66_listing_matches(filter, *limit, tasks)?;
                let is_complete = *cursor == 0 && next.is_none();
                self.s66_listing_is_complete(filter, tasks, |_| is_complete)
            }
            (
                Request::Upcoming { filter, after, limit, .. },
                Reply::Upcoming { tasks, next, capped },
            ) => {
                self.s66_listing_matches(filter, *limit, tasks)?;
                let times = tasks.iter().filter_map(|it| Some((it.next_run_at?, it.serial)));
                let times = after.map(|(at, serial)| (at, serial.0)).into_iter().chain(times);
                let times: Vec<_> = times.collect();
                hold!("S66", times.is_sorted_by(|a, b| a < b), "the upcoming order is {times:?}");
                let is_complete = after.is_none()
                    && next.is_none()
                    && !capped
                    && self.queue_paused_at("").is_none();
                self.s66_listing_is_complete(filter, tasks, |task| {
                    let is_delayed = matches!(task.kind, RecordKind::OneOff)
                        && task.began.is_none()
                        && task.not_before > self.at;
                    is_complete
                        && (is_planned(task) || is_delayed && !filter.matches_only_schedules())
                })
            }
            (Request::Queues { only: Some(name), .. }, Reply::Queues(views)) => {
                let is_alone = views.len() == 1 && views[0].name == *name;
                hold!("S66", is_alone, "queue {name} is read as {views:?}");
                self.s66_queue_matches(&views[0])
            }
            (Request::Queues { only: None, .. }, Reply::Queues(views)) => {
                let is_listed = |name: &str| views.iter().any(|view| *view.name == *name);
                let busy = self
                    .unfinished()
                    .filter(|(_, run)| run.open.is_none() || !run.profile.has_steps());
                let busy = busy.map(|(_, run)| &*run.profile.queue);
                let missing = self.paused_queues().chain(self.limited_queues()).chain(busy);
                let missing: Vec<_> = missing.filter(|name| !is_listed(name)).collect();
                hold!("S66", missing.is_empty(), "the list of queues lacks {missing:?}");
                views.iter().try_for_each(|view| self.s66_queue_matches(view))
            }
            (Request::Calendars { with_uses, .. }, Reply::Calendars { calendars, uses }) => {
                self.s128_calendars_match(calendars)?;
                if *with_uses { self.s128_uses_match(uses) } else { Ok(()) }
            }
            (Request::Settings { .. }, Reply::Settings(row)) => self.s48_settings_match(row),
            _ => Ok(()),
        }
    }

    fn s66_listing_matches(&self, filter: &TaskFilter, limit: u32, tasks: &[TaskView]) -> Verdict {
        hold!("S66", tasks.len() <= limit.max(1) as usize, "{} of {limit} tasks", tasks.len());
        let mut listed = BTreeSet::new();
        for view in tasks {
            self.s66_task_matches(view, false)?;
            let task = &self.records[&view.serial];
            let is_wanted =
                is_selected(filter, task, view.status) && !(task.deleted && task.done.is_some());
            hold!("S66", is_wanted, "{filter:?} lists {task:?}");
            hold!("S66", listed.insert(view.serial), "{} is listed twice", view.id);
        }
        Ok(())
    }

    /// S66: a listing has every unfinished task that its filter selects and `is_due` accepts.
    fn s66_listing_is_complete(
        &self,
        filter: &TaskFilter,
        tasks: &[TaskView],
        is_due: impl Fn(&LedgerRecord) -> bool,
    ) -> Verdict {
        let listed: BTreeSet<u64> = tasks.iter().map(|view| view.serial).collect();
        for serial in self.live_tasks().difference(&listed) {
            let task = &self.records[serial];
            let status = self.task_status(task);
            let other = if status == TaskStatus::Waiting { TaskStatus::Ready } else { status };
            let is_wanted = is_selected(filter, task, status) && is_selected(filter, task, other);
            hold!("S66", task.deleted || !is_due(task) || !is_wanted, "{filter:?} omits {task:?}");
        }
        Ok(())
    }

    /// S66 for a queue.
    pub fn s66_queue_matches(&self, view: &QueueView) -> Verdict {
        let QueueView {
            name,
            paused,
            concurrency,
            rate,
            per_key,
            key_rate,
            burst,
            ordered,
            waiting,
            running,
            ready,
            waiting_for_key,
            blocked_by,
            types,
            // Hints for workers' autoscalers, which depend on the classes that are in memory.
            work: _,
        } = view;
        let limits = self.limits.get(name).cloned().unwrap_or_default();
        let open = self.open_in.get(name).copied().unwrap_or(0);
        let holds = [
            (self.queue_paused_at("").is_some(), WaitCode::PausedCluster),
            (self.queue_paused_at(name).is_some(), WaitCode::PausedQueue),
            (!limits.rate_allows(self.at), WaitCode::RateLimit),
            (!self.has_room(name), WaitCode::QueueLimit),
        ];
        let paused = paused.as_ref();
        hold_fields!(
            "S66",
            format_args!("queue {name:?}"),
            paused == self.queue_pauses.get(name).map(|(_, pause)| pause),
            concurrency == &limits.concurrency,
            rate == &limits.rate,
            per_key == &Some(limits.per_key).filter(|most| *most != u32::MAX),
            key_rate == &limits.key_rate,
            burst == &Some(limits.burst).filter(|burst| *burst > 1),
            ordered == &limits.ordered,
            running == &open,
            ready == &types.iter().map(|of_type| of_type.ready).sum::<u64>(),
            blocked_by == &holds.into_iter().find(|(holds, _)| *holds).map(|(_, code)| code),
        );
        let (mut most, mut least, mut idle) = (0, 0, 0);
        for (_, run) in self.unfinished().filter(|(_, run)| run.profile.queue == *name) {
            let (may, must) = self.is_queued(run);
            (most, least) = (most + u64::from(may), least + u64::from(must));
            idle += u64::from(run.open.is_none());
        }
        hold!(
            "S114",
            waiting + ready + waiting_for_key == idle,
            "queue {name} counts {waiting} + {ready} + {waiting_for_key} of {idle} runs without an attempt"
        );
        // One entry wakes a limited number of runs.
        let least = least.min(dtask_core::limits::ROWS_PER_COMMAND_MAX as u64 / 2);
        hold!(
            "S66",
            (least..=most).contains(&(ready + waiting_for_key)),
            "queue {name} has {ready} + {waiting_for_key} waiting runs, but the log gives {least} to {most}"
        );
        Ok(())
    }
}

fn is_planned(task: &LedgerRecord) -> bool {
    matches!(task.kind, RecordKind::Recurring { next: Some(_), .. })
        && task.paused.is_none()
        && task.hold().is_none()
}

/// Whether a filter selects a task with this status.
fn is_selected(filter: &TaskFilter, task: &LedgerRecord, status: TaskStatus) -> bool {
    let TaskFilter {
        statuses,
        kind,
        queue,
        name,
        owner,
        tags,
        created_after,
        created_before,
        recurring,
        one_off,
        failing,
        unplanned,
        prefix,
    } = filter;
    let (profile, created_at) = (&task.profile, task.visible.created_at);
    let is_live_schedule = task.recurrence().is_some() && task.done.is_none();
    let has_prefix = |it: &str| task.id.starts_with(it) || task.display_name().starts_with(it);
    (statuses.is_empty() || statuses.contains(&status))
        && kind.as_ref().is_none_or(|kind| *kind == profile.kind)
        && queue.as_ref().is_none_or(|queue| queue_matches(queue, &profile.queue))
        && name.as_deref().is_none_or(|name| name == task.display_name())
        && owner.as_ref().is_none_or(|owner| *owner == profile.about.owner)
        && tags.iter().all(|tag| profile.about.tags.contains(tag))
        && created_after.is_none_or(|after| created_at >= after)
        && created_before.is_none_or(|before| created_at < before)
        && (!recurring || is_live_schedule)
        && (!one_off || task.recurrence().is_none())
        && (!failing || is_live_schedule && task.failures > 0)
        && !(*unplanned && is_planned(task))
        && prefix.as_deref().is_none_or(has_prefix)
}
