//! Reconstructs the spec that a task had at a past time, from the audit rows of its edits.

use alloc::boxed::Box;

use dtask_core::seeded_bugs::Bug;
use dtask_core::spec::{Recurrence, RetryPolicy, WorkerRequirements};
use dtask_core::state::outbox::AuditRow;
use dtask_core::state::view::TaskView;
use dtask_core::state::{AuditAction, AuditEntry, ScheduleFields, line_name};
use dtask_core::time::Timestamp;

use super::source::{LIVE, Reader, Rows, Source, Window};

/// The most edits that are read for one period.
const EDITS_MAX: u32 = 100;

/// A line, a concurrency key and a priority.
pub(super) type Place = (Box<str>, Box<str>, u8);

/// The scheduling fields of one revision of a task.
pub(super) struct Spec<'a> {
    pub(super) revision: u32,
    pub(super) kind: &'a str,
    pub(super) queue: &'a str,
    pub(super) needs: &'a WorkerRequirements,
    pub(super) line: Box<str>,
    /// The concurrency key, or empty.
    pub(super) key: &'a str,
    pub(super) priority: u8,
    pub(super) recurrence: Option<&'a Recurrence>,
    /// Known only for the current revision.
    pub(super) retry: Option<&'a RetryPolicy>,
}

impl<'a> Spec<'a> {
    pub(super) fn current(task: &'a TaskView) -> Self {
        let profile = &*task.profile;
        Self {
            revision: task.revision,
            kind: &profile.kind,
            queue: &profile.queue,
            line: line_name(&profile.queue, &profile.kind, &profile.conditions().needs),
            needs: &profile.conditions().needs,
            key: &profile.key,
            priority: task.priority,
            recurrence: task.recurrence.as_ref(),
            retry: Some(&profile.retry),
        }
    }

    pub(super) const fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    /// The fields on which the description of a wait in the line depends.
    pub(super) fn place(&self) -> Place {
        (self.line.clone(), self.key.into(), self.priority)
    }

    fn former(fields: &'a ScheduleFields) -> Self {
        Self {
            revision: fields.revision,
            kind: &fields.kind,
            queue: &fields.queue,
            line: line_name(&fields.queue, &fields.kind, &fields.needs),
            needs: &fields.needs,
            key: &fields.key,
            priority: fields.priority,
            recurrence: Some(&fields.recurrence),
            retry: None,
        }
    }
}

/// The edits of a schedule from some time on, and the last one before that time.
pub(super) struct Edits(Rows<AuditRow>);

impl Edits {
    pub(super) async fn read<S: Source>(
        reader: &mut Reader<'_, S>,
        from: Timestamp,
    ) -> Result<Self, S::Error> {
        let task = reader.question.task;
        if task.revision == 1 || task.recurrence.is_none() {
            return Ok(Self(Rows { rows: alloc::vec::Vec::new(), horizon: Timestamp::MAX }));
        }
        let window = Window { from, to: reader.question.now, limit: EDITS_MAX };
        Ok(Self(reader.task_audit(&[AuditAction::Update], window).await?))
    }

    /// The edits that changed the task or may have, oldest first. At feature level 1, a row has
    /// neither the fields nor a detail.
    pub(super) fn rows(&self) -> impl DoubleEndedIterator<Item = &AuditRow> {
        self.0.rows.iter().filter(|row| row.entry.before.is_some() || row.entry.detail.is_empty())
    }

    /// The edits that gave the schedule new fire times or may have, oldest first.
    pub(super) fn of_fire_times(&self) -> impl Iterator<Item = &AuditEntry> {
        self.rows().map(|row| &row.entry).filter(|entry| {
            let fields = entry.before.as_ref().zip(entry.after.as_ref());
            fields.is_none_or(|(old, new)| !old.recurrence.same_fire_times(&new.recurrence))
        })
    }

    /// Whether an edit after the change `number` and up to `until` gave the schedule new fire times.
    pub(super) fn change_fire_times(&self, number: u64, until: Timestamp) -> bool {
        let rows = self.rows().filter(|row| row.number > number && row.entry.at <= until);
        let mut fields =
            rows.filter_map(|it| it.entry.before.as_ref().zip(it.entry.after.as_ref()));
        fields.any(|(before, after)| !before.recurrence.same_fire_times(&after.recurrence))
    }

    /// The spec that was in force at `at`, if the rows prove it.
    pub(super) fn spec_at<'s, S: Source>(
        &'s self,
        reader: &Reader<'s, S>,
        at: Timestamp,
    ) -> Option<Spec<'s>> {
        let task = reader.question.task;
        let changed_at = task.spec_changed_at();
        if task.revision == 1
            || changed_at.is_some_and(|changed| changed <= at)
            || Bug::WhyUsesRuleAfterEdit.is_on()
        {
            return Some(Spec::current(task));
        }
        if at >= self.0.horizon {
            return None;
        }
        let earlier = self.rows().rfind(|row| row.entry.at <= at);
        let (spec, change) = match self.rows().find(|row| row.entry.at > at) {
            Some(later) => (Spec::former(later.entry.before.as_deref()?), later.number),
            None if changed_at.is_none() && self.0.horizon == Timestamp::MAX => {
                (Spec::current(task), LIVE)
            }
            None => return None,
        };
        // No edit may be missing between `at` and the row that gave the spec.
        let after = earlier.and_then(|row| row.entry.after.as_deref());

        let is_proven = spec.revision == after.map_or(1, |fields| fields.revision)
            || reader.is_recorded(at) && reader.has_changes_since(at, change);
        is_proven.then_some(spec)
    }
}
