//! Draws manual retries that reuse a journal, as the API layer builds them from history (P19.8).

use dtask_core::api::{Mutation, Request};
use dtask_core::id::RunNumber;
use dtask_core::state::{
    CopyError, CopyTarget, JournalAction, JournalChange, JournalCopy, OwnPayload, Repeat,
    RerunKind, RunInput, copy_has_entries, copy_has_results, copy_keeps_keys,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::check::{Verdict, Violation};
use crate::world::World;
use crate::world::names::pick;
use crate::world::trace::Probe;

/// An owned [`Repeat`].
#[derive(Clone)]
pub(super) enum Repeated {
    Failed,
    From(Box<str>),
    All,
}

impl Repeated {
    fn borrowed(&self) -> Repeat<'_> {
        match self {
            Self::Failed => Repeat::Failed,
            Self::From(name) => Repeat::From(name),
            Self::All => Repeat::All,
        }
    }
}

impl World {
    /// Turns a trigger into a retry of one of the task's latest finished runs, sometimes from one of
    /// its calls. Returns `None` if history lacks its rows, or the journal cannot be reused.
    pub(in crate::world) fn with_reused_journal(
        &mut self,
        mut request: Request,
    ) -> Option<Request> {
        let Request::Mutate(Mutation::Trigger { id, kind, payload, stored_run, .. }) = &mut request
        else {
            return None;
        };
        let (history, rng) = (&self.history, &mut self.functions.rng);
        let ledger = self.chain.ledger();
        let task = &history.task(id).filter(|row| row.number <= history.through())?.view;
        let number = RunNumber(task.runs_count.saturating_sub(pick(rng, &[0, 0, 0, 1])).max(1));
        // A one-off task's first run has no row of its own.
        let row =
            history.run((id, task.serial, number)).filter(|row| row.number <= history.through());
        let run =
            row.map(|row| &row.view).or(task.last_run.as_ref().filter(|run| run.run == number))?;
        let is_own =
            |(_, row): &(u64, &JournalChange)| (row.incarnation, row.run) == (task.serial, number);
        let (first, _) = ledger.journal_rows().find(is_own)?;
        if !run.status.is_terminal() || history.gaps().any(|gap| gap.to >= first) {
            return None;
        }
        let rows = Vec::from_iter(history.journal().filter(is_own).map(|(_, row)| row));
        let calls =
            Vec::from_iter(rows.iter().filter(|row| row.kind.is_some()).map(|row| &*row.name));
        let from = (!calls.is_empty() && rng.chance(1, 2)).then(|| pick(rng, &calls));
        let repeated = match from {
            Some(name) => Repeated::From(name.into()),
            None if rng.chance(1, 8) => Repeated::All,
            None => Repeated::Failed,
        };
        let repeat = repeated.borrowed();
        let copy = || {
            let mut copy = JournalCopy::new(repeat);
            rows.iter().for_each(|row| copy.add(row));
            copy
        };
        let (_, old) = ledger.run_and_serial(task.serial, number.0)?;
        let record = ledger.record(old)?;
        // A retry runs the program of its first run here, whatever its payload is.
        let target = CopyTarget {
            is_latest: number.0 == task.runs_count,
            key_run: Some(number),
            payload: None,
        };
        let journal = match copy().finish(target) {
            Ok(journal) => journal,
            Err(CopyError::MapItem(name)) if name.contains('/') => return None,
            Err(CopyError::Superseded(_)) if number.0 < task.runs_count => return None,
            Err(
                CopyError::NotUndone(_)
                | CopyError::Released(_)
                | CopyError::MaybeNotUndone { .. }
                | CopyError::WithoutUndo(_),
            ) if !record.compensations().is_empty() => {
                return None;
            }
            Err(CopyError::Restored)
                if rows.iter().any(|row| row.action == JournalAction::Restored) =>
            {
                return None;
            }
            Err(CopyError::Compensated(_)) if !record.compensations().is_empty() => return None,
            Err(CopyError::InheritedIteration) if record.origin().is_some() && from.is_some() => {
                return None;
            }
            // A row can also name a buffered event or a kept key.
            Err(CopyError::UnknownCall(name))
                if record.recorded(&name).is_none() || name.ends_with("#key") =>
            {
                return None;
            }
            Err(error) => {
                self.violate(Violation::new("S125", format!("{error}: {record:?}")));
                return None;
            }
        };
        // A kept key is no result. Only `--from /failed` keeps one, and it accepts any payload.
        let has_results = copy_has_results(&journal);
        let verdict = match copy_has_entries(&journal) {
            false => ledger.s125_successes_are_reused(old, None, repeat),
            true if has_results && rows.iter().any(|row| row.payload_hash.is_some()) => {
                let strict = copy().finish(CopyTarget { payload: Some(&task.payload), ..target });
                record.s125_results_keep_their_payload(&task.payload, strict.is_ok())
            }
            true => Ok(()),
        };
        let keeps_keys = copy_keeps_keys(&journal);
        let verdict = verdict
            .and_then(|()| record.s125_open_keys_are_kept(repeat, keeps_keys))
            .and_then(|()| record.s125_repeated_work_is_named(&copy().repeated_work(false)));
        self.functions.retries.insert((old, xxh3_64(&journal)), repeated.clone());
        let is_latest = number.0 == task.runs_count && rng.chance(1, 2);
        *kind = if is_latest { RerunKind::RetryLatest } else { RerunKind::Retry(number) };
        let input = RunInput::of(
            task.serial,
            run,
            row.map_or(OwnPayload::Unrecorded, |row| row.payload.clone()),
        );
        (*payload, *stored_run) =
            (None, Some(Box::new(RunInput { journal: Some(journal), ..input })));
        verdict.map_err(|violation| self.violate(violation)).ok().map(|()| request)
    }

    /// S125: the new `run` has the entries of `old` that its request asked for. `copy` is the hash of
    /// their encoding.
    pub(in crate::world) fn s125_retry_is_as_asked(
        &mut self,
        run: u64,
        old: u64,
        copy: u64,
    ) -> Verdict {
        let Some(repeat) = self.functions.retries.get(&(old, copy)).map(Repeated::borrowed) else {
            return Err(Violation::new(
                "S125",
                format!("no request gave serial {run} its journal"),
            ));
        };
        let is_fork = matches!(repeat, Repeat::From(_));
        self.probes.hit(if is_fork { Probe::JournalForked } else { Probe::JournalReused });
        self.chain.ledger().s125_successes_are_reused(old, Some(run), repeat)
    }
}
