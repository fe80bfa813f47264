//! S82: checks the names and numbers in the claims of a span. The matches are exhaustive, so a new
//! kind of claim needs a rule here.

use std::collections::BTreeSet;

use dtask_core::id::InstanceId;
use dtask_core::spec::{AttemptOutcome, Profile};
use dtask_core::state::view::WaitCode;
use dtask_core::state::{AuditAction, JournalAction, SlotHolder, WaitEvent};
use dtask_core::time::Timestamp;
use dtask_explain::why::{AttemptEnd, Caveat, Claim, Code, JournalClaim, LineClaim, Paused, Span};

use super::facts::{Facts, WorkerFacts};
use super::truth::TOLERANCE_MICROS;
use crate::check::ledger::LedgerRecord;
use crate::world::World;
use crate::world::profile::FaultProfile;

/// What a claim is about.
#[derive(Clone, Copy)]
struct Subject<'a> {
    serial: u64,
    run: &'a LedgerRecord,
    /// One of the profiles that the run has had.
    profile: &'a Profile,
    span: &'a Span,
    /// The earliest time that a claim about a leader or a holder may refer to.
    since: Timestamp,
}

/// The profiles that a run has had.
fn profiles(run: &LedgerRecord) -> impl Iterator<Item = &Profile> {
    [&run.profile].into_iter().chain(&run.former_profiles)
}

impl World {
    /// A claim of the span that was not true of the run with this serial. It may name a leader or a
    /// holder from `since` on.
    pub(super) fn wrong_detail(
        &self,
        serial: u64,
        span: &Span,
        since: Timestamp,
    ) -> Option<String> {
        let ledger = self.chain.ledger();
        let run = ledger.record(serial)?;
        let mut named = BTreeSet::new();
        for claim in &span.claims {
            match claim {
                Claim::Upstreams(tasks) => named.extend(tasks),
                Claim::Line(
                    LineClaim::KeyOrder { first: task, .. } | LineClaim::ReservedFor(Some(task)),
                ) => {
                    named.extend([task]);
                }
                Claim::Line(claim) => named.extend(claim.holders().iter().map(|it| &it.task)),
                // `descendant_of` checks the child.
                Claim::Journal(_) => named.extend(&span.tasks),
                _ => {}
            }
        }
        if named != BTreeSet::from_iter(&span.tasks) {
            return Some(format!("the tasks {:?}", span.tasks));
        }
        // Until a late run is created, it has its task's profile.
        let task = ledger.record(ledger.task_and_number(serial).0);
        let task = task.filter(|_| span.from < run.created_at());
        let wrong = profiles(run).chain(task.into_iter().flat_map(profiles)).map(|profile| {
            let subject = Subject { serial, run, profile, span, since };
            span.claims.iter().find(|it| !self.is_true(it, &subject)).map(|it| format!("{it:?}"))
        });
        wrong.min().flatten()
    }

    fn is_true(&self, claim: &Claim, subject: &Subject<'_>) -> bool {
        let Subject { serial, run, profile, span, since } = *subject;
        let (ledger, is) = (self.chain.ledger(), |code| span.code == Code::Wait(code));
        let lasted = |end: Timestamp| end > span.from.max(span.to.plus_micros(-TOLERANCE_MICROS));
        match claim {
            Claim::Waited(code) => is(*code),
            Claim::Possible { codes, is_additional } => *is_additional && *codes == span.possible,
            Claim::Unknown(_) => false,
            Claim::Caveat(Caveat::LateLeader) => span.code != Code::Running,
            Claim::Caveat(Caveat::AbsentLeader) => is(WaitCode::KeyLimit),
            Claim::Caveat(Caveat::LateResult) => is(WaitCode::Backoff),
            Claim::Caveat(Caveat::LongerBackoff) => is(WaitCode::NoLeader),
            Claim::Attempt { number, worker, end } => {
                span.code == Code::Running && self.is_attempt(subject, *number, worker, *end)
            }
            Claim::HandlerTook(_) => span.code == Code::Running,
            Claim::Retry { after_attempt } => {
                let attempts = self.reasons.facts.attempts_of(&run.id);
                let attempts = attempts.filter_map(|(token, _)| ledger.attempt(token));
                let opened = attempts.filter(|it| it.serial == serial).map(|it| it.opened_at);
                let Some(earlier) = after_attempt.checked_sub(1) else { return false };
                let mut opened = opened.skip(earlier.into());
                is(WaitCode::Backoff)
                    && opened.next().is_some_and(|at| at < span.to)
                    && opened.next().is_none_or(lasted)
            }
            Claim::PreviousRun(number) => {
                let other = ledger.run_and_serial(ledger.task_and_number(serial).0, number.0);
                is(WaitCode::PreviousRun)
                    && other.is_some_and(|(other, _)| other.finished_at.is_none_or(lasted))
            }
            Claim::Upstreams(ids) => {
                let is_upstream = |id: &str| {
                    // The id can have been used again after the upstream task was deleted.
                    let mut tasks = ledger.records().map(|(_, it)| it).filter(|it| *it.id == *id);
                    profiles(run).any(|it| it.conditions().after.iter().any(|it| **it == *id))
                        && tasks.any(|it| it.done.is_none() || lasted(it.done_at))
                };
                is(WaitCode::Dependency) && ids.iter().all(|id| is_upstream(id))
            }
            Claim::Leader { node, is_stall, .. } => {
                is(WaitCode::NoLeader)
                    && ledger.wait_entries().any(|(_, it)| match it.event {
                        WaitEvent::Leader { node: leader, is_stall: stalled, .. } => {
                            it.at > since && (leader, stalled) == (*node, *is_stall)
                        }
                        WaitEvent::Line { .. } | WaitEvent::Overdue { .. } => false,
                    })
            }
            Claim::Pause { of, by, .. } => {
                let (code, action, target) = match of {
                    Paused::Cluster => (WaitCode::PausedCluster, AuditAction::PauseCluster, ""),
                    Paused::Task => (WaitCode::PausedTask, AuditAction::Pause, &*run.id),
                    Paused::Queue(queue) if *queue != profile.queue => return false,
                    Paused::Queue(queue) => {
                        (WaitCode::PausedQueue, AuditAction::PauseQueue, &**queue)
                    }
                };
                is(code) && *by == span.actor && self.is_pause(action, target, span)
            }
            Claim::Line(claim) => {
                let holds =
                    |it: &SlotHolder| self.is_holder(profile, &it.task, it.slots, span, since);
                self.is_true_in_line(claim, subject) && claim.holders().iter().all(holds)
            }
            Claim::Journal(claim) => {
                run.is_durable()
                    && match claim {
                        JournalClaim::Sleep(_) => is(WaitCode::Sleep),
                        JournalClaim::Event { .. } => is(WaitCode::Event),
                        JournalClaim::Diverged(_) => is(WaitCode::Diverged),
                        JournalClaim::Children { .. } | JournalClaim::Ending(_) => {
                            is(WaitCode::Children)
                        }
                        JournalClaim::Race { .. } => is(WaitCode::Event) || is(WaitCode::Children),
                        JournalClaim::Compensation { .. } => is(WaitCode::Compensating),
                    }
            }
        }
    }

    /// Whether the run has had this attempt by the end of the span.
    fn is_attempt(
        &self,
        subject: &Subject<'_>,
        number: u16,
        worker: &str,
        end: AttemptEnd,
    ) -> bool {
        let ledger = self.chain.ledger();
        self.reasons.facts.attempts_of(&subject.run.id).any(|(token, _)| {
            let attempt = ledger.attempt(token).filter(|it| it.serial == subject.serial);
            let Some((attempt, (own, place))) = attempt.zip(ledger.number_and_worker(token)) else {
                return false;
            };
            let has_row = |action| {
                ledger
                    .journal_rows()
                    .any(|(_, row)| (row.token, row.action) == (Some(token), action))
            };
            let has_ended_so = match end {
                // History may lack the row with the end.
                AttemptEnd::Open => {
                    matches!(attempt.outcome, None | Some(AttemptOutcome::Succeeded))
                }
                AttemptEnd::Outcome(outcome) => attempt.outcome == Some(outcome),
                AttemptEnd::Suspended => has_row(JournalAction::Suspended),
                AttemptEnd::Diverged => has_row(JournalAction::Diverged),
                // History may lack the row of the suspension, and an edit can make a task durable.
                AttemptEnd::Continued => {
                    attempt.outcome == Some(AttemptOutcome::Interrupted)
                        && self.config.profile == FaultProfile::Durable
                }
            };
            (own, place.unwrap_or_default()) == (number, worker)
                && attempt.opened_at <= subject.span.to
                && has_ended_so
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

    fn is_true_in_line(&self, claim: &LineClaim, subject: &Subject<'_>) -> bool {
        let Subject { serial, profile, span, .. } = *subject;
        let (truth, needs) = (&self.reasons, &profile.conditions().needs);
        let (own_key, offers) = ((profile.queue.clone(), profile.key.clone()), &truth.facts.offers);
        let throughout = |holds: &dyn Fn(&Facts) -> bool| {
            let near =
                span.from.plus_micros(-TOLERANCE_MICROS)..span.to.plus_micros(TOLERANCE_MICROS);
            truth.first_untrue(truth.facts.periods(near, holds), span.from..span.to).is_none()
        };
        let can_run = |it: &&WorkerFacts| offers[&it.instance].can_run(profile);
        match claim {
            LineClaim::WorkersBusy | LineClaim::NoRoom { .. } | LineClaim::ReservedFor(None) => {
                true
            }
            LineClaim::SlotsTaken { used, limit, .. } => {
                let fits = |all: &Vec<WorkerFacts>| {
                    let able = Vec::from_iter(all.iter().filter(can_run));
                    self.can_add_up(&able, (0, 0), *used, *limit)
                };
                (used == limit || needs.slots() > 1)
                    && throughout(&|facts| facts.workers.iter().any(fits))
            }
            LineClaim::QueueLimit { queue, limit, .. } => {
                let has =
                    |facts: &Facts| facts.limits.iter().any(|it| (&it.0, &it.1) == (queue, limit));
                *queue == profile.queue && (limit.is_none() || throughout(&has))
            }
            LineClaim::QueueRate { queue, rate } => {
                let has =
                    |facts: &Facts| facts.limits.iter().any(|it| (&it.0, &it.2) == (queue, rate));
                *queue == profile.queue && (rate.is_none() || throughout(&has))
            }
            LineClaim::NoWorker { queue, kind } => (queue, kind) == (&profile.queue, &profile.kind),
            LineClaim::NoWorkerWith { queue, kind, labels, slots, durable } => {
                (queue, kind) == (&profile.queue, &profile.kind)
                    && (&labels[..], *slots, *durable)
                        == (&needs.require[..], needs.slots(), needs.durable)
            }
            LineClaim::KeyFull { key, .. } | LineClaim::Key(key) => *key == profile.key,
            LineClaim::KeyOrder { key, first } => {
                let first = (own_key, first.clone());
                *key == profile.key && throughout(&|facts| facts.firsts.contains(&first))
            }
            LineClaim::KeyRate { key, rate } => {
                *key == profile.key
                    && throughout(&|facts| facts.key_rates.get(&own_key) == Some(rate))
            }
            LineClaim::NeedsSlots(slots) => *slots == needs.slots(),
            LineClaim::ReservedFor(Some(id)) => throughout(&|facts| facts.large.contains(id)),
            LineClaim::SilentWorker(name) => {
                let is_named = |it: &WorkerFacts| {
                    *offers[&it.instance].hello.name == **name && (it.is_silent || !it.is_connected)
                };
                throughout(&|facts| facts.workers.iter().flatten().filter(can_run).any(is_named))
            }
            LineClaim::Priority(priority) => {
                let ledger = self.chain.ledger();
                // The ledger does not keep the priority from before an edit.
                let task = ledger.record(ledger.task_and_number(serial).0);
                let is_slot = span.code == Code::Wait(WaitCode::NoFreeSlot);
                let is_ahead =
                    |it: &(Box<str>, u8)| it.1 == *priority && (is_slot || it.0 == profile.queue);
                (task.is_some_and(|it| it.revision > 1) || subject.run.priority < *priority)
                    && throughout(&|facts| facts.queued.iter().any(is_ahead))
            }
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
