//! Dependencies: a run waits for its upstream tasks (P18.6), and a workflow waits for its steps.
//! When a task finishes, its outcome is copied to each run that waits for it.

use alloc::vec::Vec;

use crate::cursor::Cursor;
use crate::id::Token;
use crate::limits;
use crate::spec::upstream::read_recalled;
use crate::spec::{Fate, Handed, Recalled};
use crate::state::apply::Changes;
use crate::state::rows::course::{Part, Why};
use crate::state::rows::record::{Phase, flag};
use crate::state::view::TaskStatus;
use crate::state::{Refusal, State};

/// The longest excerpt of a step's error that its workflow run keeps.
const REASON_BYTES_MAX: usize = 100;

impl State {
    /// Resolves the upstream tasks of a new task. Only history has the result of an archived task,
    /// so the submit is refused until the command carries that result in `archived`.
    pub(in crate::state::apply) fn upstreams(
        &self,
        profile: u32,
        recalled: &Recalled,
    ) -> Result<Vec<Part>, Refusal> {
        self.ids_before(profile).map(|id| self.upstream(id, recalled)).collect()
    }

    /// Resolves the upstream tasks of a rerun, omitting those that cannot be resolved.
    pub(in crate::state::apply) fn upstreams_again(
        &self,
        profile: u32,
        recalled: &[u8],
    ) -> Vec<Part> {
        let recalled = read_recalled(&mut Cursor::new(recalled)).unwrap_or_default();
        self.ids_before(profile).filter_map(|id| self.upstream(id, &recalled).ok()).collect()
    }

    pub(in crate::state::apply) fn ids_before(&self, profile: u32) -> impl Iterator<Item = &str> {
        let held = self.profiles.at(profile).into_iter();
        held.flat_map(|held| &held.profile.conditions().after).map(|id| &**id)
    }

    pub(in crate::state::apply) fn upstream(
        &self,
        id: &str,
        recalled: &Recalled,
    ) -> Result<Part, Refusal> {
        let Some(task) = self.find(id) else {
            let told = recalled.iter().find(|(own, _)| **own == *id && !self.is_deleted(id));
            let (_, end) = told.ok_or(Refusal::UpstreamUnknown)?;
            return Ok(Part { end: Some(end.clone()), ..Part::named(id) });
        };
        if self.awaiting(task) >= limits::AWAITING_MAX {
            return Err(Refusal::Awaited);
        }
        let end = self.handed(task.slot.0);
        Ok(Part { task: Some(task), end, ..Part::named(id) })
    }

    /// Holds a new run until these upstream tasks have finished.
    pub(in crate::state::apply) fn come_after(&mut self, slot: u32, upstreams: Vec<Part>) {
        if upstreams.is_empty() {
            return;
        }
        self.amend(slot, |head| (head.upstreams, head.waits) = (upstreams.len() as u16, true));
        for (place, part) in upstreams.into_iter().enumerate() {
            let end = part.end.map(|end| end.within(&mut self.room_for_results(slot)));
            self.set_part(slot, place, Part { end, ..part });
        }
        self.stir(slot);
    }

    /// Once all upstream tasks have finished, releases the run or finishes it according to its
    /// failure policy. A manual run is always released.
    pub(super) fn judge_upstreams(&mut self, slot: u32, changes: &mut Changes) {
        let Some(course) = self.courses.at(slot).filter(|course| course.head.waits) else { return };
        let Some(fates) = course.upstreams().iter().map(Part::fate).collect::<Option<Vec<_>>>()
        else {
            return;
        };
        let Some(run) = self.slab.at(slot) else { return };
        let own = self.profiles.at(run.profile).filter(|_| !run.has(flag::RUN));
        let held = run.phase == Phase::Held;
        if let Some(fate) =
            own.and_then(|own| own.profile.conditions().on_failure.judge(fates.into_iter()))
        {
            return self.give_up(slot, fate.into(), Why::of(fate), changes);
        }
        self.amend(slot, |head| head.waits = false);
        if held {
            self.touch_run(slot);
            self.admit(slot, None, changes);
        }
    }

    /// Passes the outcome of a touched run or task that has just finished to its dependents, and
    /// drops its own run conditions.
    pub(in crate::state::apply) fn hand_on(
        &mut self,
        slot: u32,
        status: TaskStatus,
        changes: &mut Changes,
    ) {
        let parent = self.parent_of(slot);
        let task = parent.unwrap_or_else(|| self.reference(slot));
        // A skipped fire time does not resolve a dependency on the schedule.
        let counts = parent.is_none() || status != TaskStatus::Skipped;
        if let Some(runs) = self.courses.awaiting(task.serial).filter(|_| counts).cloned()
            && let Some(end) = self.handed(slot)
        {
            let reason = self.run_view(slot).map(|run| run.reason).unwrap_or_default();
            let reason = reason.split(char::is_control).next().unwrap_or_default();
            let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
            changes.told += runs.len();
            for (run, place) in runs {
                self.end_part((run, place), &end, reason);
                self.stir(run);
            }
        }
        let why = self.courses.at(slot).and_then(|course| course.head.why);
        self.drop_course(slot);
        if why.is_some() {
            self.amend(slot, |head| head.why = why);
        }
    }

    /// Resolves one dependency. Upholds S38: the dependent keeps a copy of the result, so the
    /// upstream task may leave memory.
    pub(super) fn end_part(&mut self, (slot, place): (u32, usize), end: &Handed, reason: &str) {
        let Some(part) = self.courses.at(slot).and_then(|it| it.parts().get(place)) else { return };
        let end = Some(end.within(&mut self.room_for_results(slot)));
        self.set_part(slot, place, Part { end, reason: reason.into(), ..part.clone() });
    }

    /// How many more bytes of upstream results a run may hold. Each namespace has its own limit, so
    /// that it cannot use up the cluster's.
    fn room_for_results(&self, slot: u32) -> usize {
        let handed = self.share_of(slot).handed as usize;
        self.courses.room(slot).min(limits::HANDED_OF_NAMESPACE_BYTES_MAX.saturating_sub(handed))
    }

    /// The outcome that a finished run or task passes to its dependents.
    fn handed(&self, slot: u32) -> Option<Handed> {
        let record = self.slab.at(slot)?;
        let Phase::Done(status) = record.phase else { return None };
        let why = self.courses.at(slot).and_then(|course| course.head.why);
        let fate: Fate = status.fate(why.map_or("", Why::word))?;
        let token = match self.schedules.at(slot) {
            Some(schedule) => schedule.last_run.as_ref().and_then(|run| run.token),
            None => Some(Token(record.last_token)).filter(|token| token.0 > 0),
        };
        let ending = token.and_then(|token| self.attempts.at(token.0)?.ending.as_deref());
        Some(Handed::new(fate, token, ending.map(|ending| ending.output())))
    }
}
