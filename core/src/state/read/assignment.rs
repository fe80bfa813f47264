//! Builds the message that tells a worker what to run.

use bytes::Bytes;

use crate::frame::Assignment;
use crate::id::{RecordRef, RunNumber, Token};
use crate::namespace;
use crate::spec::role::{Role, Step};
use crate::spec::task::defaults;
use crate::spec::{RecurrenceRule, TraceContext};
use crate::state::rows::record::flag;
use crate::state::{State, workflows};

impl State {
    pub fn assignment(&self, run: RecordRef, token: Token) -> Option<Assignment> {
        let attempt = self.attempts.open(token.0)?;
        if attempt.slot != run.slot || attempt.serial != run.serial.0 {
            return None;
        }
        let record = self.record(run)?;
        let task = self.record(self.task_of(run)?)?;
        let profile = &self.records.profile(record.profile)?.profile;
        let number =
            if record.has(flag::RUN) { record.body.run_head().number } else { RunNumber(1) };
        let (id, name) = (task.body.id(), task.body.name());
        let payload = self.records.payload_of(run.slot);
        let (mut step, mut upstreams, mut workflow) = (None, Bytes::new(), None);
        if !self.records.all_conditions().is_empty() {
            step = Role::of(id).step().map(|step| step.name);
            upstreams = workflows::upstreams_of(self, run, step.is_some()).into();
            workflow = self.run_of_step(id);
        }
        // A step has the tags and the trace context of its workflow.
        let (tagged, traced) = match workflow {
            Some(workflow) => (self.profile_of(workflow)?, self.record(self.task_of(workflow)?)?),
            // A child has the trace context of the task from which it descends.
            None => (&**profile, self.record(self.task_of(self.lineage(run).last()?)?)?),
        };
        let queue = namespace::local_name(namespace::of(id), &profile.queue);
        let journal = self.journal_of(run);
        let head = self.records.conditions(run.slot).map(|it| &it.head);
        Some(Assignment {
            token,
            task_id: id.into(),
            task_name: if name.is_empty() { id.into() } else { name.into() },
            run: number,
            attempt: attempt.number,
            kind: profile.kind.clone(),
            payload: Bytes::copy_from_slice(payload),
            // A step works on its run's fire time.
            scheduled_for: workflow
                .and_then(|workflow| self.record(workflow))
                .map_or(record.scheduled_for, |workflow| workflow.scheduled_for),
            moved_from: workflow.map_or(Some(record), |it| self.record(it))?.moved_from(),
            run_timeout_ms: profile.run_timeout_ms,
            step: step.unwrap_or_default().into(),
            upstreams,
            saved: head.map(|it| it.checkpoint.clone()).unwrap_or_default(),
            timezone: self.zone_of(workflow.unwrap_or(run)).unwrap_or_default().into(),
            queue: if queue == defaults::QUEUE { "" } else { queue }.into(),
            tags: tagged.about.tags.clone(),
            trace: TraceContext::from_stored(traced.body.trace()),
            key_run: journal.as_ref().and_then(|_| self.records.journal(run.slot)?.head.key_run),
            accepts_held_entries: journal.is_some() && self.rules().starts_step_after_entries(),
            journal,
            stores_error_class: true,
            follows_unknown_outcome: head.is_some_and(|it| it.has_unknown_outcome),
            at_most_once: profile.conditions().at_most_once,
        })
    }

    fn run_of_step(&self, id: &str) -> Option<RecordRef> {
        let slot = self.attempts.open(Role::of(id).step().and_then(Step::run)?.0)?.slot;
        Some(self.records.get(slot)?.reference(slot))
    }

    /// The time zone of the cron schedule that a run belongs to.
    fn zone_of(&self, run: RecordRef) -> Option<&str> {
        match &self.recurrence(self.records.parent_of(run.slot)?)?.rule {
            RecurrenceRule::Cron { zone, .. } => Some(zone),
            RecurrenceRule::Every { .. } => None,
        }
    }
}
