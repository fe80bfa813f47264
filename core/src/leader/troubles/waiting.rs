//! Finds the queued runs that have waited too long, with the cause and its remedy.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::group::{LISTED_MAX, TroubleText};
use crate::api::{AffectedTask, Trouble, TroubleCause, TroubleKind};
use crate::leader::Leader;
use crate::leader::waits::reason::Survey;
use crate::leader::workers::sessions::WorkerSession;
use crate::spec::WorkerRequirements;
use crate::spec::destination::{HTTP_KIND, without_path};
use crate::spec::secret::URL_PREFIX;
use crate::spec::text::{shell_operand, shell_quote};
use crate::spec::workflows::steps;
use crate::state::view::WaitCode;
use crate::state::{LineReason, ReadyClass, ReadyRun, State};
use crate::time::{Now, Timestamp};

/// The most classes of ready runs that one request scans.
const CLASSES_MAX: usize = 10_000;
/// A ready run that has waited longer is reported as late.
const LATE_AFTER: Duration = Duration::from_secs(10);

impl Leader {
    /// The queue, type and trouble of each class whose runs are late.
    pub(in crate::leader) fn late_classes<'a>(
        &self,
        now: Now,
        state: &'a State,
    ) -> Vec<(&'a str, &'a str, Trouble)> {
        let late = |since: Timestamp| now.wall.since(since) > LATE_AFTER;
        let (passed, survey) = (state.blocked_by_key(), Survey::new(self, now, state));
        let classes = state
            .nonempty_classes()
            .filter(|class| state.pause_of("").or(state.pause_of(class.queue)).is_none())
            .take(CLASSES_MAX)
            .take_while(|_| self.workers.sessions().may_scan());
        let mut found = Vec::new();
        for class in classes {
            let Some(since) = state.oldest_ready(class.class).filter(|since| late(*since)) else {
                continue;
            };
            let mut add = |runs: ReadyClass<'_>, since, named: &[ReadyRun]| {
                let trouble = self.waiting_class(&survey, &runs, since, named, state);
                found.push((class.queue, class.kind, trouble));
            };
            let parts = Vec::from_iter(self.dispatcher.parts(state, class.class, LISTED_MAX));
            if parts.is_empty() {
                let len = class.len - passed.get(&class.class).copied().unwrap_or(0);
                let free = state.ready(class.class).filter(|run| !state.is_key_full(run.key));
                let named = Vec::from_iter(free.take(LISTED_MAX));
                // A broadcast of a request has a destination, although its class is not split.
                let needs =
                    named.first().and_then(|run| self.dispatcher.needs_of(state, run.target));
                add(
                    ReadyClass { len, needs: needs.as_ref().unwrap_or(class.needs), ..class },
                    since,
                    &named,
                );
            }
            for part in parts {
                if let Some(first) = part.oldest.first().filter(|run| late(run.since)) {
                    let runs = ReadyClass { len: part.len, needs: &part.needs, ..class };
                    add(runs, first.since, &part.oldest);
                }
            }
        }
        found
    }

    /// One trouble for each class whose runs are late, and one for unknown time zones.
    pub(super) fn waiting(&self, now: Now, state: &State) -> Vec<Trouble> {
        let mut troubles = Vec::from_iter(self.late_classes(now, state).into_iter().map(|it| it.2));
        let left = self.blocked_schedules();
        if left > 0 {
            let text = TroubleText::new(
                format!("{left} due schedules use time zones that the leader does not know"),
                "upgrade DTask on the leader so that they fire",
            );
            troubles.push(text.trouble(
                TroubleKind::Late,
                state.next_fire().unwrap_or(now.wall),
                left,
            ));
        }
        troubles
    }

    /// The trouble of a class, or of one part of it. It lists the tasks of the runs in `named`.
    fn waiting_class<'a>(
        &self,
        survey: &Survey<'a>,
        class: &ReadyClass<'a>,
        since: Timestamp,
        named: &[ReadyRun],
        state: &State,
    ) -> Trouble {
        let runs = match class.len {
            1 => "1 run is waiting".into(),
            count => format!("{count} runs are waiting"),
        };
        let (code, why) = self.wait_reason(class.queue, class.kind, class.needs);
        let (trouble, cause, summary, advice) = if code == WaitCode::NoFreeSlot {
            let (cause, why, advice) = why_late(survey, class);
            let summary = format!("{runs} in queue {} because {why}", class.queue);
            (TroubleKind::Late, cause, summary, advice)
        } else {
            let advice = no_worker_advice(code, class);
            (
                TroubleKind::NoWorker,
                TroubleCause::Shortage(code),
                format!("{runs} because {why}"),
                advice,
            )
        };
        let task =
            |run: &ReadyRun| Some(AffectedTask::find(state, state.id_of(run.target)?, run.since));
        let mut tasks: Vec<AffectedTask> = named.iter().filter_map(task).collect();
        tasks.dedup_by(|later, first| later.id == first.id);
        let text = TroubleText::new(summary, advice);
        Trouble { cause: Some(cause), tasks, ..text.trouble(trouble, since, class.len as u64) }
    }

    /// Why no worker has started a ready run with this queue, type and requirements.
    pub(in crate::leader) fn wait_reason(
        &self,
        queue: &str,
        kind: &str,
        needs: &WorkerRequirements,
    ) -> (WaitCode, String) {
        let sessions = self.workers.sessions();
        let serves = |it: &&WorkerSession| it.accepts_work() && sessions.serves(it, queue, kind);
        let mut serving = sessions.scan().filter(serves).peekable();
        let (served, met) = (serving.peek().is_some(), serving.any(|it| it.meets(needs)));
        let url = needs.destination().map(|it| format!("the URL at {}", without_path(it)));
        if met && needs.broadcast {
            (
                WaitCode::NoFreeSlot,
                "the broadcast starts once workers have connected to the new leader".into(),
            )
        } else if kind == steps::KIND {
            (WaitCode::NoFreeSlot, "the workflow is about to start".into())
        } else if met {
            (
                WaitCode::NoFreeSlot,
                "every matching worker is busy, reserved or not responding".into(),
            )
        } else if served
            && let Some(url) = &url
            && !sessions.scan().filter(serves).any(|it| it.allows(needs))
        {
            (
                WaitCode::NoWorkerForType,
                format!("no worker for type {kind} in queue {queue} allows {url}"),
            )
        } else if served {
            let slots = (needs.extra_slots > 0).then(|| format!("{} slots", needs.slots()).into());
            let durable = needs.durable.then(|| "support for durable tasks".into());
            let url = url.map(|url| format!("permission for {url}").into());
            let all: Vec<Box<str>> =
                needs.labels().iter().cloned().chain(slots).chain(durable).chain(url).collect();
            (
                WaitCode::NoWorkerForLabels,
                format!("no worker for type {kind} in queue {queue} has {}", all.join(" and ")),
            )
        } else {
            (
                WaitCode::NoWorkerForType,
                format!("no connected worker handles type {kind} in queue {queue}"),
            )
        }
    }
}

/// How to start a worker for a class that has none.
fn no_worker_advice(code: WaitCode, class: &ReadyClass<'_>) -> String {
    let secret = class.needs.destination().and_then(|it| without_path(it).strip_prefix(URL_PREFIX));
    match (class.kind, secret) {
        _ if code == WaitCode::NoWorkerForLabels => {
            let url = class.needs.destination().map_or("", |_| ", and --allow-http");
            format!("start a worker with matching --label and --slots{url}")
        }
        ("exec", _) => "start a worker with --allow-exec".into(),
        (HTTP_KIND, None) => "start a worker with --allow-http URL-PREFIX, where the prefix \
                              covers the URL's path too"
            .into(),
        (HTTP_KIND, Some(name)) => format!(
            "start a worker with --allow-secret {name} and an --allow-http prefix that covers the \
             secret's URL, or restart it if you have corrected the secret"
        ),
        // The cluster does not know whether a function or a command implements a type.
        (kind, _) => format!(
            "start the worker that defines type {kind}: the SDK worker of its application, or the \
             `dtask work` that has its handler"
        ),
    }
}

/// Why the runs of a class wait although a matching worker is connected, and what to do.
fn why_late<'a>(survey: &Survey<'a>, class: &ReadyClass<'a>) -> (TroubleCause, String, String) {
    let workers = survey.workers(class.queue, class.kind, class.needs);
    // Between the end of one attempt and the start of the next, a limit leaves room too. It is the
    // cause if it leaves no more than the workers do.
    let limit = survey.restriction(class.queue, workers.room.saturating_add(1).min(class.len));
    if let Some(LineReason { limit, rate, .. }) = limit {
        let (cause, what, flag) = match rate {
            Some(rate) => {
                (TroubleCause::RateLimit(rate), format!("rate limit of {rate}"), "--rate RATE")
            }
            None => (
                TroubleCause::ConcurrencyLimit(limit),
                format!("concurrency limit of {limit}"),
                "--concurrency N",
            ),
        };
        let command = match class.queue.starts_with('-') {
            true => format!("dtask queue limit {flag} {}", shell_operand(class.queue)),
            false => format!("dtask queue limit {} {flag}", shell_quote(class.queue)),
        };
        return (
            cause,
            format!("the queue is at its {what}"),
            format!("if they should start sooner, raise the limit with `{command}`"),
        );
    }
    let more = "start more workers or raise their --slots".into();
    match (workers.silent.first(), workers.reserved_for) {
        (Some(name), _) => (
            TroubleCause::SilentWorker((**name).into()),
            format!("worker {name} is not responding, and no other has a free slot"),
            "restart that worker, or start another".into(),
        ),
        (None, Some(task)) => (
            TroubleCause::Reserved(task.into()),
            format!("the free slots are reserved for task {task}"),
            more,
        ),
        (None, None) => (
            TroubleCause::BusyWorkers,
            format!("every worker for type {} is busy", class.kind),
            more,
        ),
    }
}
