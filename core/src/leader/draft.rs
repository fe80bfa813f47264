//! Packs a turn's commands into log entries of limited size (P1.3), and keeps each command's
//! origin.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::limits;
use crate::pass::Asker;
use crate::spec::Profile;
use crate::spec::upstream::recalled_bytes;
use crate::state::command::entry::EntryBuilder;
use crate::state::{Backfill, By, Command, Create, Past, Rerun, Update};
use crate::time::Timestamp;

pub use super::origin::Origin;

/// A complete log entry that is ready to be proposed.
#[derive(Debug)]
pub struct Draft {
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
    reach: usize,
    closed: Vec<Draft>,
    /// The principal of the next commands. `None` if the leader acts on its own.
    by: Option<Arc<Asker>>,
    /// The principal of the open entry's last command.
    said: Option<Arc<Asker>>,
    /// Whether a command of this turn is [unreserved](Origin::is_unreserved).
    unreserved: bool,
}

impl Drafts {
    /// Creates a builder whose entries need feature level `level` to be applied (P5.1).
    pub const fn new(level: u32) -> Self {
        Self {
            level,
            open: None,
            reach: 0,
            closed: Vec::new(),
            by: None,
            said: None,
            unreserved: false,
        }
    }

    /// Sets the feature level of the next entries. It must be the cluster's level, even if this
    /// binary supports a higher one. Upholds S24.
    pub const fn at_level(&mut self, level: u32) {
        self.level = level;
    }

    /// Sets the principal of the next commands (P12.4).
    pub fn speak_for(&mut self, by: Option<Arc<Asker>>) {
        self.by = by;
    }

    pub const fn speaks_for(&self) -> Option<&Arc<Asker>> {
        self.by.as_ref()
    }

    /// Announces that the next command may touch `records` records, and starts a new entry if this
    /// one would touch too many. A slow apply could cost the leader its leadership (P1.5).
    pub fn reaches(&mut self, records: usize) {
        if self.reach + records > limits::ENTRY_RECORDS_MAX {
            self.close();
        }
        self.reach += records;
    }

    pub fn push(&mut self, at: Timestamp, command: &Command<'_>, origin: Origin) {
        self.unreserved |= origin.is_loose();
        let (builder, origins) = self.room(at, weight(command));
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
        self.unreserved |= origin.is_loose();
        let (builder, origins) = self.room(at, create_weight(&create));
        create.profile = builder.intern(profile);
        builder.push(&Command::Create(create));
        origins.push(origin);
    }

    /// Adds a command about an archived task, and sets its profile likewise (P5.2).
    pub fn past(
        &mut self,
        at: Timestamp,
        profile: &Profile,
        mut command: Command<'_>,
        origin: Origin,
    ) {
        self.unreserved |= origin.is_loose();
        let (builder, origins) = self.room(at, weight(&command));
        if let Command::Again { past, .. }
        | Command::DeletePast { past, .. }
        | Command::Revive { past, .. } = &mut command
        {
            past.profile = builder.intern(profile);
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
        let weight = REST + update.name.len() + update.payload.len();
        self.unreserved |= origin.is_loose();
        let (builder, origins) = self.room(at, weight);
        update.profile = builder.intern(profile);
        builder.push(&Command::Update(Box::new(update)));
        origins.push(origin);
    }

    /// Moves the task id into the origin of the latest `Create`, which had to borrow the id first.
    pub fn name_last(&mut self, name: Box<str>) {
        let newest = self.open.as_mut().and_then(|(_, origins, _)| origins.last_mut());
        if let Some(Origin::Submit { id, .. }) = newest {
            *id = name;
        }
    }

    /// Ensures that an entry with a timestamp of at least `at` is proposed, even an empty one, so
    /// that `apply` wakes the due timers (P2.1).
    pub fn touch(&mut self, at: Timestamp) {
        self.cut_before(at);
        self.room(at, 0);
    }

    pub fn cut_before(&mut self, at: Timestamp) {
        if self.open.as_ref().is_some_and(|(_, _, begun)| *begun < at) {
            self.close();
        }
    }

    /// Returns the turn's entries in order, and resets the builder.
    pub fn finish(&mut self) -> Vec<Draft> {
        self.close();
        self.unreserved = false;
        core::mem::take(&mut self.closed)
    }

    pub(super) const fn has_unreserved(&self) -> bool {
        self.unreserved
    }

    /// Returns the entry for a command of `size` bytes, after opening a new one or naming a new
    /// principal if necessary.
    fn room(&mut self, at: Timestamp, weight: usize) -> (&mut EntryBuilder, &mut Vec<Origin>) {
        let names = usize::from(self.by != self.said);
        let full = self.open.as_ref().is_some_and(|(builder, _, _)| {
            builder.commands() + names >= limits::ENTRY_COMMANDS_MAX
                || (builder.commands() > 0 && builder.bytes() + weight > limits::ENTRY_BYTES_MAX)
        });
        if full {
            self.close();
        }
        let level = self.level;
        let (builder, origins, _) =
            self.open.get_or_insert_with(|| (EntryBuilder::new(level, at), Vec::new(), at));
        if self.by != self.said {
            let by = self.by.as_deref().map(|by| By { name: &by.name, hash: by.hash });
            builder.push(&Command::By(by));
            origins.push(Origin::By);
            self.said.clone_from(&self.by);
        }
        (builder, origins)
    }

    fn close(&mut self) {
        (self.reach, self.said) = (0, None);
        if let Some((builder, origins, at)) = self.open.take() {
            self.closed.push(Draft { data: builder.finish(), origins, at });
        }
    }
}

/// A close upper bound on a command's encoded size: its variable-length data, plus an allowance for
/// its numeric fields.
fn weight(command: &Command<'_>) -> usize {
    const NUMBERS: usize = 64;
    match command {
        Command::Create(create) => create_weight(create),
        Command::Again { past, rerun } => past_weight(past) + rerun_weight(rerun),
        Command::DeletePast { past, .. } | Command::Revive { past, .. } => past_weight(past),
        Command::Close(close) => {
            NUMBERS + close.output.len() + close.error.len() + close.tail.len()
        }
        Command::RegisterInstance { name, .. } => NUMBERS + name.len(),
        Command::SetAddresses { grpc, http, .. } => NUMBERS + grpc.len() + http.len(),
        Command::RaiseLevel(raise) => NUMBERS + raise.release.len() + 8 * raise.members.len(),
        Command::Fire(fire) => NUMBERS + fire.skip.map_or(0, str::len),
        Command::Cancel { key, .. } | Command::Backfill(Backfill { key, .. }) => {
            NUMBERS + key.map_or(0, |key| key.request.len())
        }
        Command::Trigger { rerun, .. } => NUMBERS + rerun_weight(rerun),
        Command::Claim { request, .. } => NUMBERS + request.len(),
        Command::Limit { queue, .. } => NUMBERS + queue.len(),
        Command::Update(update) => REST + update.name.len() + update.payload.len(),
        Command::Pause { note, .. } => NUMBERS + note.len(),
        Command::SkipAhead => NUMBERS,
        Command::Settings(update) => NUMBERS + update.bytes(),
        Command::Fault { text, .. } => NUMBERS + text.len(),
        Command::Valve { queue, pause } => NUMBERS + queue.len() + pause.map_or(0, str::len),
        Command::Pass { name, pass } => {
            let words = pass.iter().flat_map(|pass| pass.kinds.iter().chain(&pass.queues));
            2 * NUMBERS + name.len() + words.map(|word| word.len() + 4).sum::<usize>()
        }
        Command::Begin { workers, .. } => {
            NUMBERS + workers.iter().map(|name| name.len() + 2).sum::<usize>()
        }
        Command::Save { data, .. } => NUMBERS + data.len(),
        Command::By(by) => NUMBERS + by.map_or(0, |by| by.name.len()),
        Command::Open(_)
        | Command::Reschedule(_)
        | Command::TimeOut { .. }
        | Command::Delete { .. }
        | Command::RetireInstance { .. }
        | Command::Resume { .. }
        | Command::HistoryDropped { .. }
        | Command::HistoryStored { .. } => NUMBERS,
    }
}

fn rerun_weight(rerun: &Rerun<'_>) -> usize {
    rerun.key.map_or(0, |key| key.request.len())
        + rerun.own_payload().map_or(0, <[u8]>::len)
        + rerun.recalled.len()
}

fn past_weight(past: &Past<'_>) -> usize {
    let reason = past.last_run.as_ref().map_or(0, |run| run.reason.len());
    REST + past.id.len() + past.name.len() + past.payload.len() + past.trace.len() + reason
}

/// The allowance for a task's profile and recurrence.
const REST: usize = 512;

fn create_weight(create: &Create<'_>) -> usize {
    REST + create.id.len()
        + create.name.len()
        + create.payload.len()
        + create.trace.len()
        + recalled_bytes(&create.recalled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_closes_before_it_touches_too_many_records() {
        let at = Timestamp::from_seconds(1);
        let mut drafts = Drafts::new(1);
        for _ in 0..101 {
            drafts.reaches(400);
            drafts.push(at, &Command::HistoryDropped { through: 1 }, Origin::Dropped);
        }
        let commands: Vec<_> = drafts.finish().iter().map(|draft| draft.origins.len()).collect();
        assert_eq!(commands, [50, 50, 1]);
    }
}
