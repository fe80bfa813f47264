//! The committed log, as nodes first apply it. It checks that entries never change (S5) and that
//! nodes have equal states (S6), and keeps a reference state and the ledger for the other checkers.

mod apply;
mod replicas;
pub mod scripts;
mod twin;
mod variants;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dtask_core::api::RecentFailures;
use dtask_core::id::{Incarnation, IndexKey, NodeId, Token};
use dtask_core::limits;
use dtask_core::log::{LogMetadata, Persist};
use dtask_core::member::FeatureLevels;
use dtask_core::node::index_key;
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::view::TaskStatus;
use dtask_core::state::{AuditEntry, Changes, Command, State};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::clients::ClientRecord;
use super::gaps::RowChanges;
use super::intents::Intents;
use super::ledger::{Ledger, LedgerEvent, RecordKind};
use super::levels::LevelModel;
use super::members::MembershipModel;
use super::queued::RunCursor;
use super::reports::WorkerMessages;
use super::times::TaskTimes;
use super::{Verdict, Violation, hold};

/// The log entries that one node has written, taken from its `Persist` effects.
#[derive(Clone, Debug, Default)]
pub struct WrittenEntries {
    first: u64,
    entries: VecDeque<(u64, bool, Bytes)>,
}

impl WrittenEntries {
    pub fn on_persist(&mut self, persist: &Persist) {
        if let Some(LogMetadata::Reset(meta)) = &persist.metadata {
            self.entries.clear();
            self.first = meta.index + 1;
        }
        for entry in &persist.entries {
            if self.entries.is_empty() {
                self.first = entry.index;
            }
            self.entries.truncate(entry.index.saturating_sub(self.first) as usize);
            self.entries.push_back((entry.term, entry.conf_change, entry.data.clone()));
        }
    }

    /// Starts again from the entries that crash recovery found.
    pub fn restart(&mut self, entries: &[dtask_core::consensus::LogEntry]) {
        self.first = entries.first().map_or(0, |entry| entry.index);
        self.entries = entries
            .iter()
            .map(|entry| (entry.term, entry.conf_change, entry.data.clone()))
            .collect();
    }

    /// Forgets the entries through index `through`, which the node has applied.
    pub fn trim(&mut self, through: u64) {
        while self.first <= through && self.entries.pop_front().is_some() {
            self.first += 1;
        }
    }

    /// The bytes of the tasks that the node has proposed in its newest term and not yet applied.
    pub fn new_work(&self, applied: u64) -> usize {
        let newest = self.entries.back().map_or(0, |(term, ..)| *term);
        let unapplied = (self.first..).zip(&self.entries);
        let own = unapplied.filter(|(index, (term, ..))| *index > applied && *term == newest);
        let commands = own
            .filter_map(|(_, (_, _, data))| EntryRef::parse(data).ok())
            .flat_map(|entry| entry.commands());
        commands
            .map(|command| match command {
                Ok(Command::Create(it)) => it.id.len() + it.name.len() + it.payload.len(),
                _ => 0,
            })
            .sum()
    }

    pub fn term(&self, index: u64) -> Option<u64> {
        self.entry(index).map(|(term, ..)| *term)
    }

    /// The data of the entries after `index`, without membership changes.
    pub fn after(&self, index: u64) -> impl Iterator<Item = &[u8]> {
        let behind = (self.first..).zip(&self.entries).filter(move |(at, _)| *at > index);
        behind.filter(|(_, (_, conf, _))| !conf).map(|(_, (.., data))| &**data)
    }

    /// The term of an entry, whether it changes the membership, and its data.
    pub fn entry(&self, index: u64) -> Option<&(u64, bool, Bytes)> {
        self.entries.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }
}

pub type LedgerEvents = Vec<LedgerEvent>;

/// The committed log, replayed from index 1 into a reference state and the ledger.
pub struct CommittedLog {
    /// The term and hash of each entry, from index 1.
    entry_hashes: Vec<(u64, u64)>,
    digests: Vec<u128>,
    state: State,
    ended_ids_max: u64,
    formed: bool,
    changes: Changes,
    twin: twin::Twin,
    failures: RecentFailures,
    times: TaskTimes,
    ledger: Ledger,
    /// The index of the entry that created each task, by serial.
    created: BTreeMap<u64, u64>,
    departed: RowChanges,
    level: LevelModel,
    members: MembershipModel,
    round: RunCursor,
    /// The serial of the run whose wait reason was checked last.
    reason_cursor: u64,
    /// Audit entries by change number.
    audit_entries: BTreeMap<u64, AuditEntry>,
    /// The requests that nodes received. A host that records none skips S65.
    pub intents: Intents,
    /// The frames that nodes received from workers.
    pub worker_messages: WorkerMessages,
}

/// The reference state supports every feature level.
const ANY: FeatureLevels = FeatureLevels { max: u32::MAX, ..FeatureLevels::SUPPORTED };

impl std::fmt::Debug for CommittedLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chain").field("len", &self.entry_hashes.len()).finish_non_exhaustive()
    }
}

impl Default for CommittedLog {
    fn default() -> Self {
        Self::new()
    }
}

impl CommittedLog {
    pub fn new() -> Self {
        Self::with_dedup_capacity(limits::DEDUP_IDS_MAX as u64)
    }

    /// An empty log for a cluster whose deduplication table holds `ended_ids_max` ids (P8.2).
    pub fn with_dedup_capacity(ended_ids_max: u64) -> Self {
        Self {
            ended_ids_max,
            entry_hashes: Vec::new(),
            digests: Vec::new(),
            state: State::new(IndexKey::default())
                .with_levels(ANY)
                .with_dedup_capacity(ended_ids_max),
            formed: false,
            changes: Changes::default(),
            twin: twin::Twin::default(),
            failures: RecentFailures::default(),
            times: TaskTimes::default(),
            ledger: Ledger::with_dedup_capacity(ended_ids_max),
            created: BTreeMap::new(),
            departed: RowChanges::default(),
            level: LevelModel::default(),
            members: MembershipModel::default(),
            round: RunCursor::default(),
            reason_cursor: 0,
            audit_entries: BTreeMap::new(),
            intents: Intents::default(),
            worker_messages: WorkerMessages::default(),
        }
    }

    /// Returns a copy that continues from `state`, which a restore derived from the current state.
    /// The entries that the restore itself applied get no term or digest.
    pub fn fork(&self, state: State) -> Self {
        let (mut entry_hashes, mut digests) = (self.entry_hashes.clone(), self.digests.clone());
        entry_hashes.resize(state.applied_index() as usize, (0, 0));
        digests.resize(entry_hashes.len(), 0);
        // Like a restarted node, the copy knows no recent failures.
        let mut ledger = self.ledger.clone();
        ledger.forget_results();
        ledger.note_restore();
        Self {
            entry_hashes,
            digests,
            state,
            ledger,
            formed: true,
            times: self.times.clone(),
            created: self.created.clone(),
            departed: self.departed.clone(),
            level: self.level.clone(),
            members: self.members.clone(),
            audit_entries: self.audit_entries.clone(),
            ..Self::with_dedup_capacity(self.ended_ids_max)
        }
    }

    /// Records the founding voters, which determine the state's hash key.
    pub fn formed(&mut self, voters: &[(NodeId, Incarnation)]) {
        if !std::mem::replace(&mut self.formed, true) {
            let state = State::new(index_key(voters)).with_levels(ANY);
            self.state = state.with_dedup_capacity(self.ended_ids_max);
            self.members.formed(voters);
        }
    }

    /// Records that node `who` has applied the entries after `from` through `through`. Returns the
    /// ledger's observations for the entries that are new.
    pub fn applied(
        &mut self,
        who: usize,
        said: &WrittenEntries,
        from: u64,
        through: u64,
        promises: &ClientRecord,
    ) -> Result<LedgerEvents, Violation> {
        let mut meanings = Vec::new();
        for index in from + 1..=through {
            let Some((term, conf_change, data)) = said.entry(index) else {
                // The entry arrived in a snapshot, whose digest is compared instead.
                hold!(
                    "S5",
                    index <= self.len(),
                    "node {} applied entry {index}, which it never wrote",
                    who + 1
                );
                continue;
            };
            let mark = (*term, xxh3_64(data));
            if index <= self.len() {
                self.s5_entry_never_changes(who, index, mark)?;
            } else {
                hold!("S5", index == self.len() + 1, "entry {index} follows {}", self.len());
                self.entry_hashes.push(mark);
                self.intents.open.begin_entry(*term);
                if *conf_change {
                    self.members.take(index, data);
                }
                let data = if *conf_change { Bytes::new() } else { data.clone() };
                self.apply(index, &data, promises, &mut meanings)?;
                self.advance_twin(index, &data)?;
            }
        }
        Ok(meanings)
    }

    /// S5: once any node applies an index, that entry never changes.
    fn s5_entry_never_changes(&self, who: usize, index: u64, mark: (u64, u64)) -> Verdict {
        let known = self.entry_hashes[index as usize - 1];
        hold!(
            "S5",
            known == mark,
            "node {} applied another entry {index}: term {} instead of {}",
            who + 1,
            mark.0,
            known.0
        );
        Ok(())
    }

    /// S6: a node has the same digest as the reference state at the same index.
    pub fn s6_equal_index_equal_digest(&self, who: usize, index: u64, digest: u128) -> Verdict {
        let Some(place) = (index as usize).checked_sub(1) else { return Ok(()) };
        let Some(&known) = self.digests.get(place) else { return Ok(()) };
        hold!(
            "S6",
            known == digest,
            "node {} has digest {digest:032x} at entry {index}; replay has {known:032x}",
            who + 1
        );
        Ok(())
    }

    /// The audit entries with their change numbers.
    pub fn audit_entries(&self) -> impl Iterator<Item = (u64, &AuditEntry)> {
        self.audit_entries.iter().map(|(number, act)| (*number, act))
    }

    /// The index of the last entry.
    pub fn len(&self) -> u64 {
        self.entry_hashes.len() as u64
    }

    pub fn is_empty(&self) -> bool {
        self.entry_hashes.is_empty()
    }

    pub fn term(&self, index: u64) -> Option<u64> {
        self.entry_hashes.get((index as usize).checked_sub(1)?).map(|mark| mark.0)
    }

    /// The index of the entry that created a task.
    pub fn created_at(&self, serial: u64) -> Option<u64> {
        self.created.get(&serial).copied()
    }

    pub const fn level(&self) -> &LevelModel {
        &self.level
    }

    pub const fn members(&self) -> &MembershipModel {
        &self.members
    }

    pub const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub const fn departed(&self) -> &RowChanges {
        &self.departed
    }

    /// The reference state, which has applied every committed entry.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// The number of the newest change for the history database.
    pub fn changes(&self) -> u64 {
        self.state.changes()
    }

    /// Describes a run that was due at the replicated time `healed` and is still unfinished, if
    /// there is one.
    pub fn overdue(&self, healed: Timestamp) -> Option<String> {
        self.ledger.records().find_map(|(serial, record)| {
            let runs = matches!(record.kind, RecordKind::OneOff | RecordKind::Run { .. });
            let due = runs
                && record.done.is_none()
                && record.not_before <= healed
                && !self.ledger.descends_from_run_due_after(record, healed)
                // The steps of a workflow are checked individually.
                && !(record.open.is_some() && record.profile.has_steps())
                && (record.open.is_some() || self.ledger.may_start(record));
            due.then(|| {
                let reference = self.state.find(&record.id);
                let view = reference.and_then(|reference| self.state.task_view(reference));
                let status = view.map(|view| (view.status, view.wait));
                format!(
                    "{} (serial {serial}) has not ended: {record:?}; state says {status:?}, \
                     replicated time {}",
                    record.id,
                    self.ledger.at()
                )
            })
        })
    }

    /// S10: a timer, a queue or a lease refers to every unfinished task.
    pub fn s10_everything_unfinished_is_awaited(&self) -> Verdict {
        let (state, ledger) = (&self.state, &self.ledger);
        let open: BTreeSet<Token> = state.open_attempts().map(|attempt| attempt.token).collect();
        for (serial, record) in ledger.records() {
            match record.open {
                Some(token) => hold!(
                    "S10",
                    open.contains(&token),
                    "{} (serial {serial}) runs token {token}, which the state does not hold",
                    record.id
                ),
                // Its runs are still stopping or ending, and another task has taken its id.
                None if ledger.record(ledger.task_of(serial)).is_some_and(|task| task.deleted)
                    && ledger.find(&record.id).is_some_and(|it| it.0 > serial) => {}
                None if record.done.is_none() => {
                    let view = state.find(&record.id).and_then(|it| state.task_view(it));
                    let Some(view) = view else {
                        let detail = format!("unfinished {} is not in the state", record.id);
                        return Err(Violation::new("S10", detail));
                    };
                    let waits = view.status == TaskStatus::Waiting;
                    hold!(
                        "S10",
                        !waits || view.next_run_at.is_some() || view.wait.is_some(),
                        "{} waits for nothing: {:?}",
                        record.id,
                        view.status
                    );
                }
                None => {}
            }
        }
        Ok(())
    }
}
