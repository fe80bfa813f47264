//! S82: checks the names and numbers in the text of a span. It reads the text as a user does, and a
//! clause that it does not know is a violation, so that no new detail goes unchecked.

use std::collections::BTreeSet;

use dtask_core::id::InstanceId;
use dtask_core::spec::{AttemptOutcome, Profile, Rate};
use dtask_core::state::view::WaitCode;
use dtask_core::state::{AuditAction, JournalAction, WaitEvent};
use dtask_core::time::Timestamp;
use dtask_explain::why::{Code, Span};

use super::facts::{Facts, WorkerFacts};
use super::truth::TOLERANCE_MICROS;
use crate::check::ledger::LedgerRecord;
use crate::world::World;
use crate::world::profile::FaultProfile;

/// The profiles that a run has had.
fn profiles(run: &LedgerRecord) -> impl Iterator<Item = &Profile> {
    [&run.profile].into_iter().chain(&run.former_profiles)
}

/// The text between a prefix and a suffix.
fn between<'a>(text: &'a str, prefix: &str, suffix: &str) -> Option<&'a str> {
    text.strip_prefix(prefix)?.strip_suffix(suffix)
}

/// The task that a claim puts first among the runs with the profile's key.
fn first_in_order<'a>(profile: &Profile, claim: &'a str) -> Option<&'a str> {
    let start = format!("runs of concurrency key {} start in order, and task ", profile.key);
    between(claim, &start, " was ahead of it")
}

impl World {
    /// A part of a span's text that was not true of the run with this serial. It may name a
    /// leader or a holder from `since` on.
    pub(super) fn wrong_detail(
        &self,
        serial: u64,
        span: &Span,
        since: Timestamp,
    ) -> Option<String> {
        let run = self.chain.ledger().record(serial)?;
        let (Code::Wait(code), text) = (span.code, &span.message) else {
            return (!self.is_attempt(serial, run, span)).then(|| span.message.clone());
        };
        let text = text.split("; it may also have waited for ").next()?;
        // Until a late run is created, it has its task's profile.
        let ledger = self.chain.ledger();
        let task = ledger.record(ledger.task_and_number(serial).0);
        let task = task.filter(|_| span.from < run.created_at());
        let mut places = profiles(run).chain(task.into_iter().flat_map(profiles));
        let is_true = match code {
            WaitCode::NoFreeSlot
            | WaitCode::QueueLimit
            | WaitCode::RateLimit
            | WaitCode::KeyLimit
            | WaitCode::NoWorkerForType
            | WaitCode::NoWorkerForLabels => {
                let wrong = places.map(|it| self.wrong_in_line(serial, it, text, span, since));
                return wrong.min().flatten();
            }
            WaitCode::PausedCluster => self.is_pause(AuditAction::PauseCluster, "", span),
            WaitCode::PausedTask => self.is_pause(AuditAction::Pause, &run.id, span),
            WaitCode::PausedQueue => places.any(|it| {
                text.starts_with(&format!("queue {} was paused", it.queue))
                    && self.is_pause(AuditAction::PauseQueue, &it.queue, span)
            }),
            WaitCode::NoLeader => self.chain.ledger().wait_entries().any(|(_, it)| {
                let WaitEvent::Leader { node, .. } = it.event else { return false };
                let names = [format!("node {node} took"), format!("node {node}, could")];
                it.at > since && names.iter().any(|name| text.contains(name))
            }),
            WaitCode::Dependency
            | WaitCode::PreviousRun
            | WaitCode::Backoff
            | WaitCode::NotDue
            | WaitCode::UnknownCalendar => self.is_own_wait(serial, run, text, span),
            WaitCode::Sleep
            | WaitCode::Event
            | WaitCode::Diverged
            | WaitCode::Children
            | WaitCode::Compensating => run.is_durable(),
        };
        (!is_true).then(|| text.into())
    }

    /// Whether a `running` span names an attempt of the run with its worker and its outcome.
    fn is_attempt(&self, serial: u64, run: &LedgerRecord, span: &Span) -> bool {
        let (ledger, text) = (self.chain.ledger(), span.message.split("; ").next());
        self.reasons.facts.attempts_of(&run.id).any(|(token, _)| {
            let attempt = ledger.attempt(token).filter(|it| it.serial == serial);
            let Some((attempt, (number, worker))) = attempt.zip(ledger.number_and_worker(token))
            else {
                return false;
            };
            let place = worker.map(|name| format!(" on {name}")).unwrap_or_default();
            let outcome = match attempt.outcome {
                None | Some(AttemptOutcome::Succeeded) => "",
                Some(AttemptOutcome::Failed) => " failed",
                Some(AttemptOutcome::TimedOut) => " timed out",
                Some(AttemptOutcome::Lost) => " was lost",
                Some(AttemptOutcome::Cancelled) => " was cancelled",
                Some(AttemptOutcome::Interrupted) => " was interrupted",
            };
            let mut rows = ledger.journal_rows().filter(|(_, row)| row.token == Some(token));
            let suspension = rows.find_map(|(_, row)| match row.action {
                JournalAction::Suspended => Some(" was suspended"),
                JournalAction::Diverged => Some(" diverged from the journal"),
                _ => None,
            });
            // History may lack the row of the suspension, and an edit can make a task durable.
            let continued = (attempt.outcome == Some(AttemptOutcome::Interrupted)
                && self.config.profile == FaultProfile::Durable)
                .then_some(" ended, and the run continued");
            let mut endings = [outcome].into_iter().chain(suspension).chain(continued);
            attempt.opened_at <= span.to
                && endings.any(|end| text == Some(&*format!("attempt {number}{place}{end}")))
        })
    }

    /// Whether the actor of a pause, if the span has one, had paused the target.
    fn is_pause(&self, action: AuditAction, target: &str, span: &Span) -> bool {
        let Some(actor) = &span.actor else { return true };
        self.chain.audit_entries().any(|(_, it)| {
            let by = if it.by.is_empty() { "the cluster key" } else { &it.by };
            (it.action, &*it.target, by) == (action, target, &**actor) && it.at < span.to
        })
    }

    /// Whether a wait outside the line names the right attempt, run or upstream tasks.
    fn is_own_wait(&self, serial: u64, run: &LedgerRecord, text: &str, span: &Span) -> bool {
        let ledger = self.chain.ledger();
        let lasted = |end: Timestamp| end > span.from.max(span.to.plus_micros(-TOLERANCE_MICROS));
        if let Some(number) = between(text, "it waited to retry after attempt ", "") {
            let attempts = self.reasons.facts.attempts_of(&run.id);
            let attempts = attempts.filter_map(|(token, _)| ledger.attempt(token));
            let opened = attempts.filter(|it| it.serial == serial).map(|it| it.opened_at);
            let Ok(number @ 1..) = number.parse::<usize>() else { return false };
            let mut opened = opened.skip(number - 1);
            return opened.next().is_some_and(|at| at < span.to)
                && opened.next().is_none_or(lasted);
        }
        if let Some(number) = between(text, "run ", " had not ended") {
            let task = ledger.task_and_number(serial).0;
            let other = number.parse().ok().and_then(|it| ledger.run_and_serial(task, it));
            return other.is_some_and(|(other, _)| other.finished_at.is_none_or(lasted));
        }
        let is_upstream = |id: &str| {
            // The id can have been used again after the upstream task was deleted.
            let mut tasks = ledger.records().map(|(_, it)| it).filter(|it| *it.id == *id);
            profiles(run).any(|it| it.conditions().after.iter().any(|it| **it == *id))
                && tasks.any(|it| it.done.is_none() || lasted(it.done_at))
        };
        match span.tasks.is_empty() {
            true => !text.contains(char::is_numeric),
            false => {
                text == format!("it waited for {}", span.tasks.join(", "))
                    && span.tasks.iter().all(|id| is_upstream(id))
            }
        }
    }

    /// The first untrue clause of a wait in the line of `profile`.
    fn wrong_in_line(
        &self,
        serial: u64,
        profile: &Profile,
        text: &str,
        span: &Span,
        since: Timestamp,
    ) -> Option<String> {
        let mut named: BTreeSet<&str> = BTreeSet::new();
        for clause in text.split("; ") {
            let (claim, holders) = clause.split_once(": ").unwrap_or((clause, ""));
            if !self.is_true_in_line(serial, profile, claim, span) {
                return Some(claim.into());
            }
            named.extend(between(claim, "free slots were reserved for task ", ""));
            named.extend(first_in_order(profile, claim));
            for holder in holders.split_terminator(", ") {
                let parsed =
                    holder.rsplit_once(' ').and_then(|(id, n)| Some((id, n.parse::<u32>().ok()?)));
                match parsed.filter(|(id, slots)| self.is_holder(profile, id, *slots, span, since))
                {
                    Some((id, _)) => named.insert(id),
                    None => return Some(holder.into()),
                };
            }
        }
        let listed: BTreeSet<&str> = span.tasks.iter().map(|id| &**id).collect();
        (named != listed).then(|| format!("the tasks {listed:?}"))
    }

    fn is_true_in_line(&self, serial: u64, profile: &Profile, claim: &str, span: &Span) -> bool {
        let (truth, Profile { queue, kind, key, .. }) = (&self.reasons, profile);
        let (needs, offers) = (&profile.conditions().needs, &truth.facts.offers);
        let slots = needs.slots();
        let throughout = |holds: &dyn Fn(&Facts) -> bool| {
            let near =
                span.from.plus_micros(-TOLERANCE_MICROS)..span.to.plus_micros(TOLERANCE_MICROS);
            truth.first_untrue(truth.facts.periods(near, holds), span.from..span.to).is_none()
        };
        let after = |words: &str| between(claim, &format!("queue {queue} was at its {words}"), "");
        let can_run = |it: &&WorkerFacts| offers[&it.instance].can_run(profile);
        if let Some(limit) = after("concurrency limit of ") {
            let limit = limit.parse::<u32>().ok();
            throughout(&|facts| facts.limits.iter().any(|it| (&it.0, it.1) == (queue, limit)))
        } else if let Some(text) = after("rate limit of ") {
            let is_named = |rate: Option<Rate>| rate.is_some_and(|it| format!("{it}") == text);
            throughout(&|facts| facts.limits.iter().any(|it| it.0 == *queue && is_named(it.2)))
        } else if let Some(text) =
            between(claim, &format!("concurrency key {key} was at its rate limit of "), "")
        {
            let own = (queue.clone(), key.clone());
            throughout(&|facts| facts.key_rates.get(&own).is_some_and(|it| format!("{it}") == text))
        } else if let Some(id) = first_in_order(profile, claim) {
            let first = ((queue.clone(), key.clone()), id.into());
            throughout(&|facts| facts.firsts.contains(&first))
        } else if let Some(numbers) = between(claim, "", " slots taken") {
            let parsed =
                numbers.split_once(" of ").map(|(a, b)| (a.parse::<u32>(), b.parse::<u32>()));
            let Some((Ok(used), Ok(total))) = parsed else { return false };
            let fits = |all: &Vec<WorkerFacts>| {
                self.can_add_up(
                    &all.iter().filter(can_run).collect::<Vec<_>>(),
                    (0, 0),
                    used,
                    total,
                )
            };
            (used == total || slots > 1) && throughout(&|facts| facts.workers.iter().any(fits))
        } else if let Some(name) = between(claim, "worker ", " was not responding") {
            let is_named = |it: &WorkerFacts| {
                *offers[&it.instance].hello.name == *name && (it.is_silent || !it.is_connected)
            };
            throughout(&|facts| facts.workers.iter().flatten().filter(can_run).any(is_named))
        } else if let Some(id) = between(claim, "free slots were reserved for task ", "") {
            throughout(&|facts| facts.large.iter().any(|large| **large == *id))
        } else if let Some(text) = between(claim, "runs with priority ", " were ahead of it") {
            let Ok(priority) = text.parse::<u8>() else { return false };
            let (ledger, is_slot) =
                (self.chain.ledger(), span.code == Code::Wait(WaitCode::NoFreeSlot));
            // The ledger does not keep the priority from before an edit.
            let is_edited =
                ledger.record(ledger.task_and_number(serial).0).is_some_and(|it| it.revision > 1);
            let is_ahead = |it: &(Box<str>, u8)| it.1 == priority && (is_slot || it.0 == *queue);
            (is_edited || ledger.record(serial).is_some_and(|run| run.priority < priority))
                && throughout(&|facts| facts.queued.iter().any(is_ahead))
        } else {
            let slots_text = (slots > 1).then(|| format!("{slots} slots").into());
            let durable = needs.durable.then(|| "support for durable tasks".into());
            let all: Vec<Box<str>> =
                needs.require.iter().cloned().chain(slots_text).chain(durable).collect();
            [
                format!("no worker was accepting type {kind} in queue {queue}"),
                format!(
                    "no available worker for type {kind} in queue {queue} had {}",
                    all.join(" and ")
                ),
                format!("it needed {slots} slots on one worker"),
                format!("queue {queue} was at its concurrency limit"),
                format!("queue {queue} was at its rate limit"),
                format!("concurrency key {key} was at its limit"),
                format!("it waited for the limits of concurrency key {key}"),
            ]
            .contains(&claim.into())
                || GENERAL.contains(&claim)
        }
    }

    /// Whether the available workers and some other connected ones have `total` slots, and can have
    /// `used` of them in use. `sum` is the least and the most that earlier workers have in use.
    fn can_add_up(&self, workers: &[&WorkerFacts], sum: (u32, u32), used: u32, total: u32) -> bool {
        let Some((first, rest)) = workers.split_first() else {
            return total == 0 && (sum.0..=sum.1).contains(&used);
        };
        let left = total.checked_sub(self.reasons.facts.offers[&first.instance].hello.slots);
        let with = (sum.0 + first.used.0, sum.1 + first.used.1);
        first.is_connected
            && !first.is_silent
            && left.is_some_and(|left| self.can_add_up(rest, with, used, left))
            || !first.is_available && self.can_add_up(rest, sum, used, total)
    }

    /// Whether a task held `slots` of what the span waited for: at some time in the span exactly,
    /// and throughout it within the tolerance.
    fn is_holder(
        &self,
        profile: &Profile,
        id: &str,
        slots: u32,
        span: &Span,
        since: Timestamp,
    ) -> bool {
        let (ledger, facts) = (self.chain.ledger(), &self.reasons.facts);
        let held = facts.attempts_of(id).filter_map(|(token, closed_at)| {
            let attempt = ledger.attempt(token)?;
            let part = |own: &Profile| match span.code {
                Code::Wait(WaitCode::NoFreeSlot) => {
                    let offer = facts.offers.get(&attempt.instance);
                    offer.filter(|it| it.can_run(profile)).map(|_| own.conditions().needs.slots())
                }
                Code::Wait(WaitCode::KeyLimit) => {
                    ((&own.queue, &own.key) == (&profile.queue, &profile.key)).then_some(1)
                }
                _ => (own.queue == profile.queue && attempt.instance != InstanceId::SCHEDULER)
                    .then_some(1),
            };
            let parts = profiles(ledger.record(attempt.serial)?).filter_map(part);
            Some((attempt.opened_at..=closed_at, parts.filter(|part| *part <= slots).max()?))
        });
        let held: Vec<_> = held.collect();
        let holds = |at: &Timestamp| {
            held.iter().filter(|it| it.0.contains(at)).map(|it| it.1).sum::<u32>() >= slots
        };
        let starts = held.iter().map(|it| *it.0.start()).chain([since, span.from]).filter(holds);
        let ends = held.iter().map(|it| it.0.end().plus_micros(1)).filter(|at| !holds(at));
        let ends: BTreeSet<Timestamp> = ends.collect();
        let periods =
            starts.map(|at| at..ends.range(at..).next().copied().unwrap_or(Timestamp::MAX));
        let periods: Vec<_> = periods.collect();
        periods.iter().any(|it| it.start <= span.to && since < it.end)
            && self.reasons.first_untrue(periods.into_iter(), span.from..span.to).is_none()
    }
}

/// The clauses about a line that contain no name and no number.
const GENERAL: [&str; 9] = [
    "every matching worker was busy, reserved or not responding",
    "no matching worker had room for it",
    "it waited for a free slot",
    "it waited for its queue's concurrency limit",
    "it waited for its queue's rate limit",
    "it waited for the limits of its concurrency key",
    "it waited for a worker for its type",
    "it waited for a worker with the required labels or slots",
    "free slots were reserved for a larger run",
];
