//! Turns the journal writes of workers into log commands, and answers each once it is applied
//! (P19.1).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use crate::frame::LeaderFrame;
use crate::id::{SessionId, Token};
use crate::leader::draft::Drafts;
use crate::leader::memory::{ADVICE, Growth, MemoryBudget};
use crate::leader::origin::{Origin, ProposedWrite};
use crate::leader::workers::leases::Leases;
use crate::leader::workers::sessions::Sessions;
use crate::limits;
use crate::spec::durable::{
    Committed, EntryKind, JournalError, JournalWrite, JournalWritten, StartedStep, child,
};
use crate::state::{Applied, Command, Refusal, State};
use crate::time::Timestamp;

/// The size at which a frame of answers is full, well below `limits::MESSAGE_BYTES_MAX`.
const ANSWER_BYTES_PER_FRAME: usize = 2 << 20;
/// A step's result of this size is recorded even without memory, so that most runs can finish.
const SMALL_RESULT_BYTES: usize = 4 << 10;

/// The writes and answers of the current turn.
#[derive(Debug, Default)]
pub(in crate::leader) struct Writes {
    received: BTreeMap<Token, (SessionId, JournalWrite)>,
    answers: BTreeMap<SessionId, Vec<JournalWritten>>,
    /// While memory is short, the bytes that each proposed write will add to the state.
    growing: BTreeMap<Token, u64>,
}

impl Writes {
    pub(in crate::leader) fn plan(
        &mut self,
        at: Timestamp,
        state: &State,
        memory: MemoryBudget,
        drafts: &mut Drafts,
    ) {
        for (token, (session, write)) in core::mem::take(&mut self.received) {
            let JournalWrite { sequence, changes, .. } = &write;
            if memory.is_short()
                && let Err(error) = self.reserve(&write, memory, state)
            {
                let sequence = *sequence;
                self.answer(session, JournalWritten { token, sequence, result: Err(error) });
                continue;
            }
            let pending = changes.entries.iter().filter(|it| it.is_wait());
            let waits = pending.map(|entry| entry.name.clone()).collect();
            let first = changes.entries.iter().find(|it| it.kind != EntryKind::Change);
            let child = first.filter(|it| it.kind == EntryKind::Child).map(|it| it.name.clone());
            let is_start = StartedStep::of_write(changes).is_some();
            let proposed =
                ProposedWrite { session, token, sequence: *sequence, waits, child, is_start };
            let forgets = changes.forget.as_ref().and_then(|_| state.open_attempt(token));
            let forgotten = forgets.map_or(0, |attempt| state.journal_records(attempt.target));
            drafts.reserve_records(changes.entries.len() + forgotten);
            drafts.push(at, &Command::Write(Box::new(write)), Origin::Write(Box::new(proposed)));
        }
    }

    /// Charges a write to the budget, or refuses it if it has children or a large result (S157).
    fn reserve(
        &mut self,
        JournalWrite { token, changes, .. }: &JournalWrite,
        memory: MemoryBudget,
        state: &State,
    ) -> Result<(), JournalError> {
        let Some(attempt) = state.open_attempt(*token) else { return Ok(()) };
        let of_kind = |kind| changes.entries.iter().filter(move |entry| entry.kind == kind);
        let admits = |growth| memory.admits(growth, self.growing.values().sum(), state);
        let children = of_kind(EntryKind::Child).count() as u64;
        let has_large_result =
            of_kind(EntryKind::Step).any(|it| it.value.len() > SMALL_RESULT_BYTES);
        if children > 0 && !admits(Growth::TasksOf(attempt.target)) {
            // A divergence frees the slot for the earlier children, and uses no retry.
            let error = JournalError::transient(&format!(
                "QUEUE_FULL: the leader is short of memory, so further children start after other \
                 tasks have finished; {ADVICE}"
            ));
            return Err(JournalError { diverged: true, ..error });
        } else if has_large_result && !admits(Growth::Results) {
            // The step has run, and a divergence would repeat its effect without end.
            return Err(JournalError::transient(&format!(
                "QUEUE_FULL: the leader is short of memory, and cannot record a result of more \
                 than {} KiB; {ADVICE}",
                SMALL_RESULT_BYTES >> 10
            )));
        } else if children > 0 || has_large_result {
            let values: usize = changes.entries.iter().map(|entry| entry.value.len()).sum();
            self.growing.insert(*token, values as u64 + children * limits::RECORD_COST);
        }
        Ok(())
    }

    pub(in crate::leader) fn flush(&mut self, sessions: &mut Sessions) {
        for (session, answers) in core::mem::take(&mut self.answers) {
            let (mut frame, mut bytes) = (Vec::new(), 0);
            for answer in answers {
                if bytes >= ANSWER_BYTES_PER_FRAME {
                    sessions.send(session, LeaderFrame::Written(core::mem::take(&mut frame)));
                    bytes = 0;
                }
                bytes += answer.size_bytes();
                frame.push(answer);
            }
            sessions.send(session, LeaderFrame::Written(frame));
        }
    }

    fn answer(&mut self, session: SessionId, answer: JournalWritten) {
        self.answers.entry(session).or_default().push(answer);
    }

    pub(in crate::leader) fn on_writes(
        &mut self,
        id: SessionId,
        writes: Vec<JournalWrite>,
        sessions: &Sessions,
        leases: &Leases,
        state: &State,
    ) {
        // Writes before `Welcome` are ignored, because this node may be deposed.
        let Some(session) = sessions.session(id).filter(|it| it.active) else { return };
        for write in writes {
            let lease = leases.lease(write.token);
            let checked = match lease.filter(|lease| lease.instance == session.hello.instance) {
                None => Err(write_error(Refusal::StaleToken)),
                Some(_) => write
                    .changes
                    .check()
                    .and_then(|()| child::check_allowed(&write.changes.tasks))
                    .and_then(|()| state.tasks_of_write(write.token, &write.changes).map(drop)),
            };
            match checked {
                Ok(()) => drop(self.received.insert(write.token, (id, write))),
                Err(error) => {
                    let JournalWrite { token, sequence, .. } = write;
                    self.answer(id, JournalWritten { token, sequence, result: Err(error) });
                }
            }
        }
    }

    pub(in crate::leader) fn on_written(
        &mut self,
        write: &ProposedWrite,
        answer: Applied,
        sessions: &Sessions,
        leases: &mut Leases,
        state: &State,
    ) {
        let ProposedWrite { session, token, sequence, waits, child, .. } = write;
        self.growing.remove(token);
        let result = match answer {
            Applied::Refused(refusal) => Err(refusal),
            // A later command of the entry can have closed the attempt.
            _ => {
                let waits = waits.iter().map(|name| state.journal_entry(*token, name));
                waits.collect::<Option<_>>().ok_or(Refusal::StaleToken)
            }
        };
        let result = result.map_err(write_error).map(|waits| Committed {
            waits,
            should_yield: should_yield(write, sessions, leases, state),
            child_number: child.as_ref().map_or(0, |name| state.child_number(*token, name)),
        });
        self.answer(*session, JournalWritten { token: *token, sequence: *sequence, result });
    }
}

/// Whether the attempt's next step must not start, or could be cut short and repeated (P19.9).
fn should_yield(
    write: &ProposedWrite,
    sessions: &Sessions,
    leases: &mut Leases,
    state: &State,
) -> bool {
    let Some(attempt) = state.open_attempt(write.token) else { return false };
    let timeout = Duration::from_millis(attempt.run_timeout_ms);
    !write.is_start && leases.note_write(write.token, timeout)
        || sessions.session(write.session).is_some_and(|it| it.hello.draining)
        || state.is_run_paused(attempt.target)
}

/// The error with which an attempt fails after `apply` has refused its write.
fn write_error(refusal: Refusal) -> JournalError {
    let transient = JournalError::transient;
    match refusal {
        Refusal::StaleToken => transient("the attempt has lost its lease, and cannot record steps"),
        Refusal::NamespaceFull => transient(
            "QUEUE_FULL: the namespace uses twice its memory quota, so no journal in it can grow; \
             cancel tasks, or raise the quota with `dtask cluster settings`",
        ),
        Refusal::JournalsFull => transient(&format!(
            "QUEUE_FULL: the journals of all durable runs take {} GiB, so none can grow; cancel \
             some of those runs",
            (2 * limits::JOURNALS_BYTES_MAX) >> 30
        )),
        Refusal::Full => transient(
            "QUEUE_FULL: the cluster holds its maximum of tasks, so no child can be created; \
             cancel tasks, or wait for them to finish",
        ),
        Refusal::JournalFull => JournalError::permanent(format!(
            "JOURNAL_FULL: the run's journal would exceed {} MiB or {} entries; \
             use `loop`, which forgets finished iterations, or store large results elsewhere",
            limits::JOURNAL_BYTES_MAX >> 20,
            limits::JOURNAL_ENTRIES_MAX
        )),
        Refusal::UndosFull => JournalError::permanent(format!(
            "JOURNAL_FULL: the run would exceed {} compensations, which a loop does not forget; \
             call `release` for those that are no longer needed",
            limits::UNDOS_MAX
        )),
        Refusal::UnknownUndo => JournalError::permanent(
            "`release` found no compensation with its name; give it the name of an earlier `undo`, \
             once for each",
        ),
        Refusal::NotDurable => JournalError::permanent(
            "the task is not durable, so it has no journal; submit it with `durable`",
        ),
        _ => JournalError::malformed(),
    }
}
