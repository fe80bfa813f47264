//! Dependencies: a run waits for its upstream tasks (P18.6), and a workflow waits for its steps.
//! When a task finishes, its outcome is copied to each run that waits for it.

use alloc::vec::Vec;

use crate::cursor::Cursor;
use crate::id::{Slot, Token};
use crate::invariant::Assume;
use crate::limits;
use crate::member::LEVEL_3;
use crate::spec::workflows::upstream::read_archived_upstreams;
use crate::spec::{ArchivedUpstreams, UpstreamOutcome, UpstreamResult};
use crate::state::changes::Changes;
use crate::state::rows::record::{Phase, flag};
use crate::state::rows::run_conditions::{Dependency, FinishReason};
use crate::state::view::TaskStatus;
use crate::state::{Refusal, State};

/// The longest excerpt of a step's error that its workflow run keeps.
const REASON_BYTES_MAX: usize = 100;

impl State {
    /// Resolves the upstream tasks of a new task. Only history has the result of an archived task,
    /// so the submit is refused until the command carries that result in `archived`.
    pub(in crate::state) fn resolve_upstreams(
        &self,
        profile: u32,
        archived: &ArchivedUpstreams,
    ) -> Result<Vec<Dependency>, Refusal> {
        self.upstream_ids(profile).map(|id| self.resolve_upstream(id, archived)).collect()
    }

    /// Resolves the upstream tasks of a rerun, omitting those that cannot be resolved.
    pub(in crate::state) fn resolve_upstreams_for_rerun(
        &self,
        profile: u32,
        archived: &[u8],
    ) -> Vec<Dependency> {
        let archived = read_archived_upstreams(&mut Cursor::new(archived)).unwrap_or_default();
        self.upstream_ids(profile)
            .filter_map(|id| self.resolve_upstream(id, &archived).ok())
            .collect()
    }

    pub(in crate::state) fn upstream_ids(&self, profile: u32) -> impl Iterator<Item = &str> {
        let held = self.records.profile(profile).into_iter();
        held.flat_map(|held| &held.profile.conditions().after).map(|id| &**id)
    }

    pub(in crate::state) fn resolve_upstream(
        &self,
        id: &str,
        archived: &ArchivedUpstreams,
    ) -> Result<Dependency, Refusal> {
        let Some(task) = self.find(id) else {
            let reported = archived.iter().find(|(own, _)| **own == *id && !self.is_deleted(id));
            let (_, outcome) = reported.ok_or(Refusal::UpstreamUnknown)?;
            return Ok(Dependency { outcome: Some(outcome.clone()), ..Dependency::named(id) });
        };
        if self.dependents_len(task) >= limits::DEPENDENTS_MAX {
            return Err(Refusal::TooManyDependents);
        }
        let outcome = self.outcome_for_dependents(task.slot);
        Ok(Dependency { task: Some(task), outcome, ..Dependency::named(id) })
    }

    pub(in crate::state) fn hold_for_upstreams(&mut self, slot: Slot, upstreams: Vec<Dependency>) {
        if upstreams.is_empty() {
            return;
        }
        self.edit(slot)
            .conditions_head(|head| (head.upstreams, head.waits) = (upstreams.len() as u16, true));
        for (index, dependency) in upstreams.into_iter().enumerate() {
            let outcome =
                dependency.outcome.map(|outcome| outcome.within(&mut self.result_capacity(slot)));
            self.edit(slot).set_dependency(index, Dependency { outcome, ..dependency });
        }
        self.alarm_now(slot);
    }

    /// Once all upstream tasks have finished, releases the run or finishes it according to its
    /// failure policy. A manual run is always released.
    pub(in crate::state) fn check_upstreams(&mut self, slot: Slot, changes: &mut Changes) {
        let Some(conditions) =
            self.records.conditions(slot).filter(|conditions| conditions.head.waits)
        else {
            return;
        };
        let Some(fates) =
            conditions.upstreams().iter().map(Dependency::fate).collect::<Option<Vec<_>>>()
        else {
            return;
        };
        let Some(run) = self.records.require(slot) else { return };
        let own = self.records.profile(run.profile).filter(|_| !run.has(flag::RUN));
        let held = run.phase == Phase::Held;
        if let Some(fate) = own.and_then(|own| {
            own.profile.conditions().on_failure.outcome_without_running(fates.into_iter())
        }) {
            return self.finish_with_reason(slot, fate.into(), FinishReason::of(fate), changes);
        }
        self.edit(slot).conditions_head(|head| head.waits = false);
        if held {
            self.touch_run(slot);
            self.admit(slot, None, changes);
        }
    }

    /// Passes the outcome of a touched, finished record to its dependents and drops its conditions.
    pub(in crate::state) fn notify_dependents(
        &mut self,
        slot: Slot,
        status: TaskStatus,
        changes: &mut Changes,
    ) {
        let parent = self.records.parent_of(slot);
        let task = parent.unwrap_or_else(|| self.records.reference(slot));
        // A skipped fire time does not resolve a dependency on the schedule.
        let counts = parent.is_none() || status != TaskStatus::Skipped;
        if let Some(runs) =
            self.records.all_conditions().dependents(task.serial).filter(|_| counts).cloned()
            && let Some(end) = self.outcome_for_dependents(slot)
        {
            let reason = self.run_view(slot).map(|run| run.reason).unwrap_or_default();
            let reason = reason.split(char::is_control).next().unwrap_or_default();
            let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
            changes.resolved_dependencies += runs.len();
            for (run, index) in runs {
                self.resolve_dependency((run, index), &end, reason);
                self.alarm_now(run);
            }
        }
        let head = self.records.conditions(slot).map(|conditions| &conditions.head);
        let why = head.map_or((None, None), |it| (it.finish_reason, it.failed_undos.clone()));
        self.edit(slot).drop_conditions();
        if why != (None, None) {
            self.edit(slot).conditions_head(|head| (head.finish_reason, head.failed_undos) = why);
        }
    }

    /// Resolves one dependency. Upholds S38: the dependent keeps a copy of the result, so the
    /// upstream task may leave memory.
    pub(super) fn resolve_dependency(
        &mut self,
        (slot, index): (Slot, usize),
        outcome: &UpstreamResult,
        reason: &str,
    ) {
        let dependency = self.records.conditions(slot).and_then(|it| it.dependencies().get(index));
        let Some(dependency) = dependency.assume("a resolved dependency exists") else { return };
        let outcome = Some(outcome.within(&mut self.result_capacity(slot)));
        let resolved = Dependency { outcome, reason: reason.into(), ..dependency.clone() };
        self.edit(slot).set_dependency(index, resolved);
    }

    /// How many more bytes of upstream results a run may hold. Each namespace has its own limit, so
    /// that it cannot use up the cluster's.
    fn result_capacity(&self, slot: Slot) -> usize {
        let handed = self.usage_of(slot).result_bytes as usize;
        self.records
            .all_conditions()
            .result_capacity(slot)
            .min(limits::UPSTREAM_BYTES_PER_NAMESPACE_MAX.saturating_sub(handed))
    }

    fn outcome_for_dependents(&self, slot: Slot) -> Option<UpstreamResult> {
        let record = self.records.require(slot)?;
        let Phase::Done(status) = record.phase else { return None };
        let reason =
            self.records.conditions(slot).and_then(|conditions| conditions.head.finish_reason);
        let fate: UpstreamOutcome = status.fate(reason.map_or("", FinishReason::code))?;
        let token = match self.records.series(slot) {
            Some(schedule) => schedule.last_run.as_ref().and_then(|run| run.token),
            None => Some(Token(record.last_token)).filter(|token| token.0 > 0),
        };
        let ending = token.and_then(|token| self.attempts.get(token.0)?.result.as_deref());
        let mut result = UpstreamResult::new(fate, token, ending.map(|ending| ending.output()));
        if fate == UpstreamOutcome::Failed && self.meta.level >= LEVEL_3 {
            let error = reason.map(FinishReason::code).or(ending.map(|ending| ending.error()));
            result.output = error.filter(|error| !error.is_empty()).map(Into::into);
            let class = ending.filter(|_| reason.is_none()).map(|it| it.details().error_class);
            result.error_class = class.filter(|class| !class.is_empty()).map(Into::into);
        }
        Some(result)
    }
}
