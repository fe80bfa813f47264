//! Entries being written: commands gather here until an entry is full or the turn ends (P1.3),
//! each with its origin, so that the answer of `apply` finds whoever waits for it.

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

/// An entry that is complete: ready to be proposed.
#[derive(Debug)]
pub struct Draft {
    /// Its bytes.
    pub data: Bytes,
    /// One origin a command, in order.
    pub origins: Vec<Origin>,
    /// Its stamp.
    pub at: Timestamp,
}

/// The entries of one turn.
#[derive(Debug)]
pub struct Drafts {
    level: u32,
    open: Option<(EntryBuilder, Vec<Origin>, Timestamp)>,
    /// Records that the commands of the open entry may touch, beside the one that each names.
    reach: usize,
    closed: Vec<Draft>,
    /// For whom the next commands are written; `None`: the leader acts by itself.
    by: Option<Arc<Asker>>,
    /// For whom the open entry's last one was.
    said: Option<Arc<Asker>>,
    /// Whether a command of this turn is [unreserved](Origin::is_loose).
    unreserved: bool,
}

impl Drafts {
    /// No entries yet; they will need `level` to be applied (P5.1).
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

    /// The entries of a turn are written at the state's level, whatever the program knows.
    /// Upholds S24.
    pub const fn at_level(&mut self, level: u32) {
        self.level = level;
    }

    /// The next commands are written for this caller, or for nobody (P12.4).
    pub fn speak_for(&mut self, by: Option<Arc<Asker>>) {
        self.by = by;
    }

    /// For whom commands are written.
    pub const fn speaks_for(&self) -> Option<&Arc<Asker>> {
        self.by.as_ref()
    }

    /// The next command may touch so many records: an entry that holds up all nodes for long costs the
    /// leader its place (P1.5).
    pub fn reaches(&mut self, records: usize) {
        if self.reach + records > limits::ENTRY_RECORDS_MAX {
            self.close();
        }
        self.reach += records;
    }

    /// Adds a command that names no profile.
    pub fn push(&mut self, at: Timestamp, command: &Command<'_>, origin: Origin) {
        self.unreserved |= origin.is_loose();
        let (builder, origins) = self.room(at, weight(command));
        builder.push(command);
        origins.push(origin);
    }

    /// Adds the creation of a task; `create.profile` is set here, to the entry's own number of
    /// `profile` (P5.2).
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

    /// Adds a command about a task that history told of; `past.profile` is set here (P5.2).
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

    /// Adds an edit; `update.profile` is set here (P5.2).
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

    /// Gives the newest origin, a submit's, its task's id: it was borrowed by the command.
    pub fn name_last(&mut self, name: Box<str>) {
        let newest = self.open.as_mut().and_then(|(_, origins, _)| origins.last_mut());
        if let Some(Origin::Submit { id, .. }) = newest {
            *id = name;
        }
    }

    /// Makes sure that an entry with a stamp of at least `at` goes out, if only an empty one, so
    /// that `apply` wakes what is due (P2.1).
    pub fn touch(&mut self, at: Timestamp) {
        self.cut_before(at);
        self.room(at, 0);
    }

    /// Closes the entry that was begun with an older stamp than `at`.
    pub fn cut_before(&mut self, at: Timestamp) {
        if self.open.as_ref().is_some_and(|(_, _, begun)| *begun < at) {
            self.close();
        }
    }

    /// Takes the entries of the turn, in order.
    pub fn finish(&mut self) -> Vec<Draft> {
        self.close();
        self.unreserved = false;
        core::mem::take(&mut self.closed)
    }

    pub(super) const fn has_unreserved(&self) -> bool {
        self.unreserved
    }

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

/// What a command weighs in its entry, from above and near enough: the bytes it carries, and room
/// for its numbers.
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

/// A profile of its own and a recurrence, when they are there.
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
    fn an_entry_closes_before_it_reaches_too_far() {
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
