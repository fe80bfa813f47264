//! The feature level that each command needs.

use crate::cursor::Cursor;
use crate::member::{LEVEL_1, LEVEL_2, LEVEL_3, LEVEL_4, LEVEL_5};
use crate::spec::calendars::Position;
use crate::spec::durable::JournalEntry;
use crate::spec::workflows::upstream::read_archived_upstreams;
use crate::spec::{ArchivedUpstreams, Recurrence};
use crate::state::command::durable::copy;
use crate::state::{ArchivedTaskRef, Command, Create, Rerun, Start, WaitEvent};

impl Command<'_> {
    /// The lowest feature level at which every node can decode this command.
    pub fn level(&self) -> u32 {
        if matches!(self, Self::Reschedule(it) if it.hold.is_some()) {
            return LEVEL_5;
        }
        if matches!(self, Self::Create(create) if create.is_id_generated) {
            return LEVEL_5;
        }
        if self.needs_level_4() {
            return LEVEL_4;
        }
        if let Self::Rerun { archived, .. }
        | Self::DeleteArchived { archived, .. }
        | Self::Revive { archived, .. } = self
            && !archived.progress.is_empty()
        {
            return LEVEL_3;
        }
        if matches!(
            self,
            Self::Trouble(_) | Self::Erase { .. } | Self::Write(_) | Self::SendEvent(_)
        ) || matches!(self, Self::OnBehalfOf(Some(by)) if by.bulk.is_some())
            || matches!(self, Self::SetGrant { grant: Some(it), .. } if it.needs_level_3())
            || self.uses_calendars()
            || matches!(self, Self::Trigger { rerun, .. } | Self::Rerun { rerun, .. } if !rerun.journal().is_empty())
            || matches!(self, Self::Settings(update) if update.needs_level_3())
        {
            return LEVEL_3;
        }
        if let Self::SetGrant { grant: Some(pass), .. } = self
            && matches!(pass.role, crate::grant::Role::Metrics)
        {
            return LEVEL_2;
        }
        if let Self::Observe(entry) = self
            && entry.detail().is_some()
        {
            return LEVEL_3;
        }
        if let Self::Limit { new, .. } = self
            && *new != new.below_level_3()
        {
            return LEVEL_3;
        }
        if matches!(self, Self::Close(close) if close.has_details()) {
            return LEVEL_3;
        }
        let trace = match self {
            Self::Create(create) => create.trace,
            Self::Rerun { archived, .. } | Self::DeleteArchived { archived, .. } => archived.trace,
            _ => "",
        };
        let is_new = matches!(
            self,
            Self::Revive { .. }
                | Self::Create(Create { absent_as_of: Some(_), .. })
                | Self::Settings(_)
                | Self::Fault { .. }
                | Self::Observe(_)
                | Self::Trigger { rerun: Rerun { original: Some(_), .. }, .. }
                | Self::Rerun { rerun: Rerun { original: Some(_), .. }, .. }
        );
        if is_new || !trace.is_empty() { LEVEL_2 } else { LEVEL_1 }
    }

    fn needs_level_4(&self) -> bool {
        let in_any = |all: &ArchivedUpstreams| all.iter().any(|(_, it)| it.error_class.is_some());
        if self.position().is_some_and(Position::needs_level_4) || self.has_moved_run() {
            return true;
        }
        match self {
            Self::Create(create) => in_any(&create.archived_upstreams),
            Self::Trigger { rerun, .. } | Self::Rerun { rerun, .. } => {
                read_archived_upstreams(&mut Cursor::new(rerun.archived_upstreams))
                    .is_ok_and(|all| in_any(&all))
                    || copy::needs_level_4(rerun.journal())
            }
            Self::Close(close) => !close.error_class.is_empty(),
            Self::Observe(entry) => matches!(entry.event, WaitEvent::Overdue { .. }),
            Self::Write(write) => write.changes.entries.iter().any(JournalEntry::needs_level_4),
            _ => false,
        }
    }

    /// Whether the command has the time from which a run has moved.
    fn has_moved_run(&self) -> bool {
        let repeats = |it: &Rerun<'_>| it.original.is_some_and(|run| run.moved_from.is_some());
        let ended = |it: &ArchivedTaskRef<'_>| {
            it.last_run.as_ref().is_some_and(|run| run.moved_from.is_some())
        };
        match self {
            Self::Fire(fire) => fire.moved_from.is_some(),
            Self::Update(update) => update.skipped.is_some_and(|it| it.moved_from.is_some()),
            Self::Resume { resume_point: Some(point), .. } => point.skipped.moved_from.is_some(),
            Self::Trigger { rerun, .. } => repeats(rerun),
            Self::Rerun { archived, rerun } => repeats(rerun) || ended(archived),
            Self::DeleteArchived { archived, .. } | Self::Revive { archived, .. } => {
                ended(archived)
            }
            _ => false,
        }
    }

    /// The position that the command gives a schedule.
    fn position(&self) -> Option<&Position> {
        match self {
            Self::Create(Create { start: Start::Recurring { position, .. }, .. }) => Some(position),
            Self::Update(update) => match &update.start {
                Start::Recurring { position, .. } => Some(position),
                Start::Ready | Start::At(_) => None,
            },
            Self::Fire(fire) => fire.calendar.as_ref().map(|step| &step.position),
            Self::Reschedule(moved) => Some(&moved.position),
            Self::Resume { resume_point: Some(point), .. } => Some(&point.position),
            Self::Rerun { archived, .. }
            | Self::DeleteArchived { archived, .. }
            | Self::Revive { archived, .. } => Some(&archived.progress.position),
            _ => None,
        }
    }

    fn uses_calendars(&self) -> bool {
        let names_any = |it: &Recurrence| it.details.calendar.is_some();
        let starts = |start: &Start| matches!(start, Start::Recurring { recurrence, .. } if names_any(recurrence));
        match self {
            Self::SetCalendar(_) => true,
            Self::Create(create) => starts(&create.start),
            Self::Update(update) => starts(&update.start),
            Self::Fire(fire) => fire.calendar.is_some(),
            Self::Reschedule(moved) => !moved.position.is_empty(),
            Self::Resume { resume_point: Some(point), .. } => !point.position.is_empty(),
            Self::Rerun { archived, .. }
            | Self::DeleteArchived { archived, .. }
            | Self::Revive { archived, .. } => {
                archived.recurrence.as_deref().is_some_and(names_any)
            }
            _ => false,
        }
    }
}
