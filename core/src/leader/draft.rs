//! Packs a turn's commands into log entries of limited size (P1.3), and keeps their origins.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::grant::Principal;
use crate::limits;
use crate::spec::Profile;
use crate::spec::durable::Suspension;
use crate::spec::error_class;
use crate::spec::workflows::upstream::archived_upstreams_bytes;
use crate::state::command::entry::EntryBuilder;
use crate::state::{ArchivedTaskRef, Backfill, Command, Create, PrincipalRef, Rerun, Update};
use crate::time::Timestamp;

pub use super::origin::Origin;

/// A complete log entry that is ready to be proposed.
#[derive(Debug)]
pub struct EntryDraft {
    pub data: Bytes,
    /// The origin of each command, in order.
    pub origins: Vec<Origin>,
    pub at: Timestamp,
}

/// Builds the log entries of one turn.
#[derive(Debug)]
pub struct Drafts {
    level: u32,
    open: Option<(EntryBuilder, Vec<Origin>, Timestamp)>,
    /// How many records the open entry's commands may touch, besides the one that each names.
    records: usize,
    closed: Vec<EntryDraft>,
    /// The principal of the next commands. `None` if the leader acts on its own.
    principal: Option<Arc<Principal>>,
    /// The principal of the open entry's last command.
    entry_principal: Option<Arc<Principal>>,
    /// Whether a command of this turn is [unreserved](Origin::is_unreserved).
    unreserved: bool,
}

impl Drafts {
    /// Entries will need feature level `level` to be applied (P5.1).
    pub const fn new(level: u32) -> Self {
        Self {
            level,
            open: None,
            records: 0,
            closed: Vec::new(),
            principal: None,
            entry_principal: None,
            unreserved: false,
        }
    }

    /// Sets the feature level of the next entries. It must be the cluster's level, even if this
    /// binary supports a higher one. Upholds S24.
    pub const fn set_level(&mut self, level: u32) {
        self.level = level;
    }

    /// Sets the principal of the next commands (P12.4).
    pub fn set_principal(&mut self, by: Option<Arc<Principal>>) {
        self.principal = by;
    }

    pub const fn principal(&self) -> Option<&Arc<Principal>> {
        self.principal.as_ref()
    }

    /// Announces that the next command may touch `records` records, and starts a new entry if this
    /// one would touch too many. A slow apply could cost the leader its leadership (P1.5).
    pub fn reserve_records(&mut self, records: usize) {
        if self.records + records > limits::ENTRY_RECORDS_MAX {
            self.close();
        }
        self.records += records;
    }

    pub fn push(&mut self, at: Timestamp, command: &Command<'_>, origin: Origin) {
        self.unreserved |= origin.is_unreserved();
        let (builder, origins) = self.entry_for(at, command_size(command));
        builder.push(command);
        origins.push(origin);
    }

    /// Adds a `Create` command, and sets its profile to the entry's number for `profile` (P5.2).
    pub fn create(
        &mut self,
        at: Timestamp,
        profile: &Profile,
        mut create: Create<'_>,
        origin: Origin,
    ) {
        self.unreserved |= origin.is_unreserved();
        let (builder, origins) = self.entry_for(at, create_size(&create));
        create.profile = builder.intern(profile);
        builder.push(&Command::Create(create));
        origins.push(origin);
    }

    /// Adds a command about an archived task, and sets its profile likewise (P5.2).
    pub fn archived(
        &mut self,
        at: Timestamp,
        profile: &Profile,
        mut command: Command<'_>,
        origin: Origin,
    ) {
        self.unreserved |= origin.is_unreserved();
        let (builder, origins) = self.entry_for(at, command_size(&command));
        if let Command::Rerun { archived, .. }
        | Command::DeleteArchived { archived, .. }
        | Command::Revive { archived, .. } = &mut command
        {
            archived.profile = builder.intern(profile);
        }
        builder.push(&command);
        origins.push(origin);
    }

    /// Adds an `Update` command, and sets its profile likewise (P5.2).
    pub fn update(
        &mut self,
        at: Timestamp,
        profile: &Profile,
        mut update: Update<'_>,
        origin: Origin,
    ) {
        let size = TASK_OVERHEAD + update.name.len() + update.payload.len();
        self.unreserved |= origin.is_unreserved();
        let (builder, origins) = self.entry_for(at, size);
        update.profile = builder.intern(profile);
        builder.push(&Command::Update(Box::new(update)));
        origins.push(origin);
    }

    /// Moves the task id into the origin of the latest `Create`, which had to borrow the id first.
    pub fn set_last_id(&mut self, name: Box<str>) {
        let newest = self.open.as_mut().and_then(|(_, origins, _)| origins.last_mut());
        if let Some(Origin::Submit { id, .. }) = newest {
            *id = name;
        }
    }

    /// Ensures that an entry with a timestamp of at least `at` is proposed, even an empty one, so
    /// that `apply` wakes the due timers (P2.1).
    pub fn ensure_entry(&mut self, at: Timestamp) {
        self.close_if_before(at);
        self.entry_for(at, 0);
    }

    pub fn close_if_before(&mut self, at: Timestamp) {
        if self.open.as_ref().is_some_and(|(_, _, begun)| *begun < at) {
            self.close();
        }
    }

    /// Returns the turn's entries in order, and resets the builder.
    pub fn finish(&mut self) -> Vec<EntryDraft> {
        self.close();
        self.unreserved = false;
        core::mem::take(&mut self.closed)
    }

    pub(super) const fn has_unreserved(&self) -> bool {
        self.unreserved
    }

    /// Returns the entry for a command of `size` bytes, and names the principal in it if necessary.
    fn entry_for(&mut self, at: Timestamp, size: usize) -> (&mut EntryBuilder, &mut Vec<Origin>) {
        let names = usize::from(self.principal != self.entry_principal);
        let full = self.open.as_ref().is_some_and(|(builder, _, _)| {
            builder.commands() + names >= limits::ENTRY_COMMANDS_MAX
                || (builder.commands() > 0 && builder.bytes() + size > limits::ENTRY_BYTES_MAX)
        });
        if full {
            self.close();
        }
        let level = self.level;
        let (builder, origins, _) =
            self.open.get_or_insert_with(|| (EntryBuilder::new(level, at), Vec::new(), at));
        if self.principal != self.entry_principal {
            let by = self.principal.as_deref().map(|Principal { name, hash, bulk }| {
                let bulk = bulk.as_ref().map(|it| (it.id, &*it.filter));
                PrincipalRef { name, hash: *hash, bulk }
            });
            builder.push(&Command::OnBehalfOf(by));
            origins.push(Origin::Principal);
            self.entry_principal.clone_from(&self.principal);
        }
        (builder, origins)
    }

    fn close(&mut self) {
        (self.records, self.entry_principal) = (0, None);
        if let Some((builder, origins, at)) = self.open.take() {
            self.closed.push(EntryDraft { data: builder.finish(), origins, at });
        }
    }
}

/// A close upper bound on a command's encoded size.
fn command_size(command: &Command<'_>) -> usize {
    const NUMBERS: usize = 64;
    match command {
        Command::Create(create) => create_size(create),
        Command::Rerun { archived, rerun } => archived_size(archived) + rerun_size(rerun),
        Command::DeleteArchived { archived, .. } | Command::Revive { archived, .. } => {
            archived_size(archived)
        }
        Command::Close(close) => {
            let details =
                close.progress.map_or(0, |it| it.bytes()) + 3 * usize::from(close.has_details());
            let awaits = match close.suspension {
                Some(Suspension::Awaits(names)) => 16 + names.len(),
                Some(Suspension::Diverged) => 16,
                None => 0,
            };
            let error = close.error.len() + error_class::encoded_bytes(close.error_class);
            NUMBERS + close.output.len() + error + close.tail.len() + details + awaits
        }
        Command::RegisterInstance { name, .. } => NUMBERS + name.len(),
        Command::SetAddresses { grpc, http, .. } => NUMBERS + grpc.len() + http.len(),
        Command::RaiseLevel(raise) => NUMBERS + raise.release.len() + 8 * raise.members.len(),
        Command::Fire(fire) => {
            NUMBERS
                + fire.skip.map_or(0, str::len)
                + fire.calendar.as_ref().map_or(0, |it| it.bytes())
        }
        Command::SetCalendar(change) => NUMBERS + change.bytes(),
        Command::Reschedule(moved) => {
            NUMBERS + moved.position.bytes() + moved.hold.as_ref().map_or(0, |it| it.len())
        }
        Command::Resume { resume_point, .. } => {
            NUMBERS + resume_point.as_ref().map_or(0, |it| it.position.bytes())
        }
        Command::Cancel { key, .. } | Command::Backfill(Backfill { key, .. }) => {
            NUMBERS + key.map_or(0, |key| key.request.len())
        }
        Command::Trigger { rerun, .. } => NUMBERS + rerun_size(rerun),
        Command::Claim { request, .. } => NUMBERS + request.len(),
        Command::Limit { queue, .. } => NUMBERS + queue.len(),
        Command::Update(update) => TASK_OVERHEAD + update.name.len() + update.payload.len(),
        Command::Pause { note, .. } => NUMBERS + note.len(),
        Command::SkipAhead => NUMBERS,
        Command::Settings(update) => NUMBERS + update.bytes(),
        Command::Fault { text, .. } => NUMBERS + text.len(),
        Command::Trouble(notice) => NUMBERS + notice.bytes(),
        Command::Erase { id, .. } => NUMBERS + id.len(),
        Command::Observe(entry) => NUMBERS + entry.bytes(),
        Command::SetQueuePause { queue, pause } => {
            NUMBERS + queue.len() + pause.map_or(0, str::len)
        }
        Command::SetGrant { name, grant } => {
            let words = grant.iter().flat_map(|grant| grant.kinds.iter().chain(&grant.queues));
            let secrets = 2 + grant.as_ref().map_or(0, |grant| grant.former.len());
            let names = if grant.as_ref().is_some_and(|it| it.session.is_some()) { 2 } else { 1 };
            secrets * NUMBERS + names * name.len() + words.map(|word| word.len() + 4).sum::<usize>()
        }
        Command::Begin { workers, .. } => {
            NUMBERS + workers.iter().map(|name| name.len() + 2).sum::<usize>()
        }
        Command::Save { data, .. } => NUMBERS + data.len(),
        Command::Write(write) => {
            let classes = write.changes.entries.iter().filter(|it| !it.error_class.is_empty());
            NUMBERS
                + write.changes.size_bytes()
                + 5 * write.changes.entries.len()
                + 2 * classes.count()
        }
        Command::SendEvent(event) => {
            let key = event.key.map_or(0, |key| key.request.len());
            NUMBERS + event.name.len() + event.value.len() + key
        }
        Command::OnBehalfOf(by) => {
            NUMBERS + by.map_or(0, |by| by.name.len() + by.bulk.map_or(0, |it| it.1.len()))
        }
        Command::Open(_)
        | Command::TimeOut { .. }
        | Command::Delete { .. }
        | Command::RetireInstance { .. }
        | Command::HistoryDropped { .. }
        | Command::HistoryStored { .. } => NUMBERS,
    }
}

fn rerun_size(rerun: &Rerun<'_>) -> usize {
    rerun.key.map_or(0, |key| key.request.len())
        + rerun.own_payload().map_or(0, <[u8]>::len)
        + rerun.archived_upstreams.len()
        + rerun.journal().len()
}

fn archived_size(archived: &ArchivedTaskRef<'_>) -> usize {
    let reason = archived.last_run.as_ref().map_or(0, |run| run.reason.len());
    TASK_OVERHEAD
        + archived.id.len()
        + archived.name.len()
        + archived.payload.len()
        + archived.trace.len()
        + reason
}

/// The allowance for a task's profile and recurrence.
const TASK_OVERHEAD: usize = 512;

fn create_size(create: &Create<'_>) -> usize {
    TASK_OVERHEAD
        + create.id.len()
        + create.name.len()
        + create.payload.len()
        + create.trace.len()
        + archived_upstreams_bytes(&create.archived_upstreams)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_closes_before_it_touches_too_many_records() {
        let at = Timestamp::from_seconds(1);
        let mut drafts = Drafts::new(1);
        for _ in 0..101 {
            drafts.reserve_records(400);
            drafts.push(at, &Command::HistoryDropped { through: 1 }, Origin::HistoryDropped);
        }
        let commands: Vec<_> = drafts.finish().iter().map(|draft| draft.origins.len()).collect();
        assert_eq!(commands, [50, 50, 1]);
    }
}
