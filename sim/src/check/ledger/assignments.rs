//! Checks every field of the assignment that a worker receives (S33, S38, S63), and what the
//! metrics record about it (S62).

use dtask_core::frame::Assignment;
use dtask_core::spec::RecurrenceRule;
use dtask_core::state::view::RunCause;
use dtask_core::state::{AttemptEvent, AttemptSample};
use xxhash_rust::xxh3::xxh3_64;

use super::Ledger;
use super::access::local_name;
use super::views::hold_fields;
use crate::check::{Verdict, hold};

impl Ledger {
    /// S62: the metrics get the wait of a run's first attempt, unless the run repeats a past fire
    /// time, and the outcome of every attempt.
    pub fn s62_sample_is_true(&self, sample: &AttemptSample) -> Verdict {
        let Some(attempt) = self.attempt(sample.token) else { return Ok(()) };
        let run = &self.records[&attempt.serial].visible;
        let is_true = match sample.event {
            AttemptEvent::Seen => true,
            AttemptEvent::Started { wait } => {
                attempt.number == 1
                    && !matches!(run.cause, RunCause::Backfill | RunCause::Retry)
                    && wait == attempt.opened_at.since(run.scheduled_for)
            }
            AttemptEvent::Finished { outcome, .. } => {
                attempt.outcome.is_none_or(|it| it == outcome)
            }
        };
        hold!("S62", is_true, "the metrics get {sample:?} for {attempt:?}");
        Ok(())
    }

    /// S33: an attempt has the spec with which its run began. S63: it carries its own identity,
    /// fire time and queue, and the tags, time zone and trace context of its task or workflow.
    /// A child has the trace context of its oldest ancestor.
    pub fn s33_assignment_matches(&self, given: &Assignment) -> Verdict {
        let Assignment {
            token,
            task_id,
            task_name,
            run: number,
            attempt,
            kind,
            payload,
            scheduled_for,
            moved_from,
            run_timeout_ms,
            step,
            timezone,
            tags,
            trace,
            // Read through `queue_name`, which resolves the default queue.
            queue: _,
            // Checked by S38 below.
            upstreams: _,
            saved: _,
            // Checked by S118 below.
            journal: _,
            key_run: _,
            // S119 would miss the row of a write that the cluster cannot take.
            accepts_held_entries: _,
            stores_error_class,
            follows_unknown_outcome,
            at_most_once,
        } = given;
        let Some(known) = self.attempt(*token) else { return Ok(()) };
        crate::check::hold!("S130", *stores_error_class, "{given:?} turns error classes off");
        hold!(
            "S134",
            *follows_unknown_outcome == known.follows_unknown_outcome,
            "{given:?} misstates the outcomes of the attempts before {known:?}"
        );
        let run = &self.records[&known.serial];
        let Some((revision, expected_payload)) = run.began else { return Ok(()) };
        let payload_hash = xxh3_64(payload);
        hold_fields!(
            "S33",
            format_args!("the assignment {token} of {}, begun at revision {revision},", run.id),
            payload_hash == expected_payload,
            kind == &run.profile.kind,
            at_most_once == &run.profile.conditions().at_most_once,
            run_timeout_ms == &run.profile.run_timeout_ms,
        );

        let outer_serial = run.flow.workflow.unwrap_or(known.serial);
        let outer = &self.records[&outer_serial];
        let task = &self.records[&self.task_of(known.serial)];
        let outer_task = &self.records[&self.task_of(outer_serial)];
        let (number, step) = (number.0, &**step);
        let (queue, trace) = (given.queue_name(), trace.as_stored());
        hold_fields!(
            "S63",
            format_args!("the assignment {token} of {}", run.id),
            task_id == &run.id,
            number == run.run_number(),
            attempt == &known.number,
            scheduled_for == &outer.visible.scheduled_for,
            moved_from == &outer.visible.moved_from,
            step == run.flow.workflow.and_then(|_| run.id.rsplit('~').next()).unwrap_or(""),
            queue == local_name(&run.id, &run.profile.queue),
            tags == &outer.profile.about.tags,
            trace == &*self.records[&self.task_of(self.ancestor(outer_serial))].trace,
        );
        // The name and the time zone are those of the latest revision that the leader has applied.
        if outer.began.is_some_and(|(revision, _)| revision == outer_task.revision) {
            let zone = match outer_task.recurrence().map(|recurrence| &recurrence.rule) {
                Some(RecurrenceRule::Cron { zone, .. }) => &**zone,
                Some(RecurrenceRule::Every { .. }) | None => "",
            };
            let (task_name, timezone) = (&**task_name, &**timezone);
            hold_fields!(
                "S63",
                format_args!("the assignment {token} of {}", run.id),
                task_name == task.display_name(),
                timezone == zone,
            );
        }
        self.s118_journal_matches(run, given)?;
        self.s38_inputs_match_the_log(run, given)
    }
}
