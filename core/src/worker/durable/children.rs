//! Replays the calls that create tasks: children, maps, races and compensations.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::matching::escaped;
use super::{Answer, Halt, Iteration, Replay, Then, diverged, misuse, succeeded};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::durable::{
    self, EntryKind, EntryState, Fingerprint, JournalChanges, JournalEntry, JournalError, is_below,
};
use crate::spec::role;

/// The size of payloads and definitions at which a write of a map is full.
const MAP_WRITE_BYTES: usize = 1 << 20;

/// A task that the function asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildCall {
    /// Its definition without the payload, as in [`JournalChanges::tasks`].
    pub spec: Bytes,
    /// The type in `spec`, for the fingerprint.
    pub kind: Box<str>,
    pub payload: Bytes,
    /// The part of the payload that a replay compares. `None` opts out, except in a map.
    pub compared: Option<Bytes>,
}

impl ChildCall {
    pub fn new(spec: Bytes, kind: Box<str>, payload: Bytes) -> Self {
        Self { spec, kind, compared: Some(payload.clone()), payload }
    }

    fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of_task(&self.kind, self.compared.as_deref())
    }
}

impl Replay {
    /// The task id of the child with this full name, whose parent is the task `parent`. `None` if
    /// its entry has no number, as in a journal that release 0.3.0 wrote.
    pub fn child_id(&self, parent: &str, name: &str) -> Option<String> {
        let number = self.children.get(name)?.identity.child_number;
        (number != 0).then(|| format!("{}~child.{number}", role::root_of(parent)))
    }

    pub(super) fn start(
        &mut self,
        name: &str,
        task: ChildCall,
        joins: bool,
    ) -> Result<Answer, Halt> {
        let (name, input) = (self.name(name)?, task.fingerprint());
        match self.take_matching(&name, EntryKind::Child, |it| input.matches(it))? {
            Some(entry) if entry.state == EntryState::Reset => {}
            Some(entry) => {
                self.children.insert(name.clone(), entry);
                return if joins { self.join(&name) } else { Ok(Answer::Started(name)) };
            }
            None => self.check_is_next(EntryKind::Child, &name)?,
        }
        self.check_may_start()?;
        let mut write = JournalChanges::default();
        add_task(&mut write, pending(&name, EntryKind::Child).with_fingerprint(input), task);
        self.children.insert(name.clone(), pending(&name, EntryKind::Child));
        self.send(write, if joins { Then::Join(name) } else { Then::Started(name) })
    }

    pub(super) fn join(&self, name: &str) -> Result<Answer, Halt> {
        let Some(entry) = self.children.get(name) else {
            return Err(misuse(&format!(
                "cannot join `{name}`; join a child that this run has started, in the same \
                 iteration of its loop"
            )));
        };
        check_fits(entry)?;
        self.resume(entry.clone())
    }

    pub(super) fn undo(&mut self, name: &str, task: ChildCall) -> Result<Answer, Halt> {
        let (name, input) = (self.name(name)?, task.fingerprint());
        let entry = succeeded(name, EntryKind::Undo, Bytes::new()).with_fingerprint(input);
        if self.take_matching(&entry.name, entry.kind, |it| input.matches(it))?.is_some() {
            return Ok(Answer::Return(entry));
        }
        self.check_is_next(entry.kind, &entry.name)?;
        let mut write = JournalChanges::default();
        add_task(&mut write, entry.clone(), task);
        self.send(write, Then::Answer(Answer::Return(entry)))
    }

    pub(super) fn release(&mut self, name: &str) -> Result<Answer, Halt> {
        let entry = succeeded(self.change_name(name, "released")?, EntryKind::Change, Bytes::new());
        if self.take(&entry.name, entry.kind)?.is_some() {
            return Ok(Answer::Return(entry));
        }
        self.check_all_read(Some(entry.kind), || {
            format!("reached the new release `{}`", entry.name)
        })?;
        self.write(None, entry.clone(), Then::Answer(Answer::Return(entry)))
    }

    pub(super) fn map(&mut self, name: &str, tasks: Vec<ChildCall>) -> Result<Answer, Halt> {
        let (name, count, max) = (self.name(name)?, tasks.len(), limits::MAP_ITEMS_MAX);
        if count > max {
            return Err(misuse(&format!(
                "the map `{name}` has {count} items, but the limit is {max}; give each child \
                 several items"
            )));
        }
        let hash = tasks.iter().fold(0, |hash, task| {
            xxh3_64_with_seed(&task.payload, xxh3_64_with_seed(task.kind.as_bytes(), hash))
        });
        let marker = succeeded(&*name, EntryKind::Map, format!("{count}:{hash:016x}").into());
        let parts = tasks.iter().flat_map(|task| {
            [task.kind.as_bytes(), task.compared.as_deref().unwrap_or(&task.payload)]
        });
        let marker = marker.with_fingerprint(Fingerprint::of_parts(parts));
        let mut writes = Vec::new();
        match self.take(&name, EntryKind::Map)? {
            Some(recorded)
                if recorded.value == marker.value || recorded.identity == marker.identity => {}
            Some(_) => {
                return Err(diverged(&format!("gave the map `{name}` other items than before")));
            }
            None => {
                writes.push(JournalChanges { entries: alloc::vec![marker], ..Default::default() })
            }
        }
        let (mut recorded, mut bytes) = (Vec::new(), 0);
        for (index, task) in tasks.into_iter().enumerate() {
            let item = format!("{name}/{index}");
            if let Some(entry) = self.take(&item, EntryKind::Child)? {
                recorded.push(entry);
                continue;
            }
            durable::check_full_name(&item)?;
            durable::check_payload(&item, &task.payload)?;
            // Held guards join the first write.
            let guards = if writes.len() == 1 { self.held.guards.len() } else { 0 };
            let is_full =
                |it: &JournalChanges| it.entries.len() + guards >= limits::ROWS_PER_COMMAND_MAX;
            if writes.last().is_none_or(is_full) || bytes >= MAP_WRITE_BYTES {
                writes.push(JournalChanges::default());
                bytes = 0;
            }
            if let Some(write) = writes.last_mut() {
                bytes += add_task(write, pending(&item, EntryKind::Child), task);
            }
        }
        if !writes.is_empty() {
            self.check_is_next(EntryKind::Map, &name)?;
            self.check_may_start()?;
            if count == 0 {
                return self.send(writes.remove(0), Then::Answer(Answer::ReturnAll(recorded)));
            }
            writes.reverse();
        } else if recorded.iter().all(|entry| entry.state != EntryState::Pending) {
            let first_bad = recorded.iter().find(|entry| entry.state != EntryState::Succeeded);
            first_bad.map_or(Ok(()), check_fits)?;
            if Bug::MapResultsReversed.is_on() {
                recorded.reverse();
            }
            return Ok(Answer::ReturnAll(recorded));
        }
        self.continue_map(name, writes)
    }

    pub(super) fn continue_map(
        &mut self,
        name: Box<str>,
        mut rest: Vec<JournalChanges>,
    ) -> Result<Answer, Halt> {
        match rest.pop() {
            Some(write) => self.send(write, Then::Map(name, rest)),
            None => Err(self.suspend(name)),
        }
    }

    pub(super) fn first(
        &mut self,
        name: &str,
        candidates: Vec<(Box<str>, Option<ChildCall>)>,
        timeout_ms: Option<u64>,
    ) -> Result<Answer, Halt> {
        let (name, max) = (self.name(name)?, limits::WAITS_MAX - 1);
        let candidates = candidates.into_iter().map(|(key, task)| Ok((escaped(&key)?, task)));
        let candidates = candidates.collect::<Result<Vec<_>, Halt>>()?;
        let keys = BTreeSet::from_iter(candidates.iter().map(|(key, _)| key));
        if keys.len() != candidates.len() || !(1..=max).contains(&keys.len()) {
            return Err(misuse(&format!(
                "`{name}` needs 1 to {max} candidates with distinct keys"
            )));
        }
        let marker = self.take(&name, EntryKind::First)?;
        let (is_new, mut recorded) = (marker.is_none(), Vec::from_iter(marker));
        let marker = JournalEntry { after_ms: timeout_ms, ..pending(&name, EntryKind::First) };
        let mut write = JournalChanges { entries: alloc::vec![marker], ..Default::default() };
        let other_keys = || diverged(&format!("gave `{name}` other candidates than before"));
        for (key, task) in candidates {
            let kind = if task.is_some() { EntryKind::Child } else { EntryKind::Event };
            let input = task.as_ref().map_or(Fingerprint::NONE, ChildCall::fingerprint);
            let mut entry = pending(&format!("{name}/{key}"), kind).with_fingerprint(input);
            match task {
                _ if !is_new => {
                    let found = self.take_matching(&entry.name, kind, |it| input.matches(it))?;
                    entry = found.ok_or_else(other_keys)?;
                    recorded.push(entry.clone());
                }
                Some(task) => drop(add_task(&mut write, entry.clone(), task)),
                None => write.entries.push(entry.clone()),
            }
            if kind == EntryKind::Child {
                self.children.insert(entry.name.clone(), entry);
            }
        }
        if is_new {
            self.check_is_next(EntryKind::First, &name)?;
            self.check_may_start()?;
            return self.send(write, Then::Race);
        }
        let prefix = Box::<str>::from(format!("{name}/"));
        match self.unread.range(prefix..).next() {
            Some((unread, _)) if is_below(unread, &name) => Err(other_keys()),
            Some(_) | None => self.decide_race(&recorded),
        }
    }

    /// Returns from a race, given its own entry and then those of its candidates that are known.
    pub(super) fn decide_race(&self, entries: &[JournalEntry]) -> Result<Answer, Halt> {
        let (race, candidates) = entries.split_first().ok_or_else(JournalError::malformed)?;
        if race.state != EntryState::Succeeded {
            return self.resume(race.clone());
        }
        let has_won =
            |it: &&JournalEntry| it.name.as_bytes().get(race.name.len() + 1..) == Some(&race.value);
        match candidates.iter().find(has_won).filter(|it| it.state != EntryState::Pending) {
            Some(winner) => check_fits(winner).map(|()| Answer::Return(winner.clone())),
            None => Err(self.suspend(race.name.clone())),
        }
    }

    /// Leaves the innermost loop once its children have finished, so that it can forget them.
    pub(super) fn end_iteration(&mut self) -> Result<Iteration, Halt> {
        let iteration = self.leave_loop()?;
        let below =
            Box::from(format!("{}/", iteration.name))..Box::from(format!("{}0", iteration.name));
        let ended = Vec::from_iter(self.children.extract_if(below, |_, _| true));
        match ended.iter().any(|(_, entry)| entry.state == EntryState::Pending) {
            true => Err(self.suspend(iteration.name)),
            false => Ok(iteration),
        }
    }
}

fn pending(name: &str, kind: EntryKind) -> JournalEntry {
    JournalEntry::new(name, kind, EntryState::Pending, Bytes::new())
}

/// Adds an entry with its task to a write, and returns the bytes that the task has added.
fn add_task(write: &mut JournalChanges, entry: JournalEntry, task: ChildCall) -> usize {
    let mut bytes = task.payload.len();
    if write.tasks.last() != Some(&task.spec) {
        bytes += task.spec.len();
        write.tasks.push(task.spec);
    }
    write.entries.push(JournalEntry {
        value: task.payload,
        task: write.tasks.len() as u32 - 1,
        ..entry
    });
    bytes
}

fn check_fits(child: &JournalEntry) -> Result<(), Halt> {
    if child.state != EntryState::Oversized {
        return Ok(());
    }
    Err(misuse(&format!(
        "JOURNAL_FULL: the child `{}` succeeded, but the journal had no room for its result; store \
         large results elsewhere and return references to them",
        child.name
    )))
}
