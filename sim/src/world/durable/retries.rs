//! Draws manual retries that reuse a journal, as the API layer builds them from history (P19.8).

use dtask_core::api::{Mutation, Request};
use dtask_core::state::{CopyError, JournalCopy, RerunKind, RunInput};
use xxhash_rust::xxh3::xxh3_64;

use crate::check::{Verdict, Violation};
use crate::world::World;
use crate::world::names::pick;
use crate::world::trace::Probe;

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
        let task = &history.task(id).filter(|_| history.gaps().next().is_none())?.view;
        let mut runs = Vec::from_iter(history.runs_of(id, task.serial));
        runs.retain(|run| {
            run.view.status.is_terminal()
                && run.view.attempts > 0
                && run.number <= history.through()
        });
        let run = *runs.get(runs.len().checked_sub(if rng.chance(1, 6) { 2 } else { 1 })?)?;
        let rows = history.journal().map(|(_, row)| row);
        let rows = Vec::from_iter(
            rows.filter(|row| (row.incarnation, row.run) == (task.serial, run.view.run)),
        );
        let calls =
            Vec::from_iter(rows.iter().filter(|row| row.kind.is_some()).map(|row| &*row.name));
        let from = (!calls.is_empty() && rng.chance(1, 2)).then(|| pick(rng, &calls));
        let mut copy = JournalCopy::new(from);
        rows.iter().for_each(|row| copy.add(row));
        let ledger = self.chain.ledger();
        let (_, old) = ledger.run_and_serial(task.serial, run.view.run.0)?;
        let record = ledger.record(old)?;
        let journal = match copy.finish() {
            Ok(journal) => journal,
            Err(CopyError::Compensated(_)) if !record.compensations().is_empty() => return None,
            Err(CopyError::Invalid) if record.origin().is_some() && from.is_some() => return None,
            // A row can also name a buffered event.
            Err(CopyError::UnknownCall(name)) if record.recorded(&name).is_none() => return None,
            Err(error) => {
                self.violate(Violation::new("S125", format!("{error}: {record:?}")));
                return None;
            }
        };
        let verdict = match journal.is_empty() {
            true => ledger.s125_successes_are_reused(old, None, from),
            false => Ok(()),
        };
        self.functions.retries.insert((old, xxh3_64(&journal)), from.map(Into::into));
        let is_latest = run.view.run.0 == task.runs_count && rng.chance(1, 2);
        *kind = if is_latest { RerunKind::RetryLatest } else { RerunKind::Retry(run.view.run) };
        let input = RunInput::of(task.serial, &run.view, run.payload.clone());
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
        let Some(from) = self.functions.retries.get(&(old, copy)) else {
            return Err(Violation::new(
                "S125",
                format!("no request gave serial {run} its journal"),
            ));
        };
        self.probes.hit(if from.is_some() { Probe::JournalForked } else { Probe::JournalReused });
        self.chain.ledger().s125_successes_are_reused(old, Some(run), from.as_deref())
    }
}
