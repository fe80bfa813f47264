//! Scripts for restores from rows that are invalid or outdated (S45).

use dtask_core::id::Token;
use dtask_core::limits::PAYLOAD_BYTES_MAX;
use dtask_core::spec::AttemptOutcome as Outcome;
use dtask_core::state::Refusal::Forgotten;
use dtask_core::state::outbox::{HistoryBatch, TaskRow};
use dtask_core::state::view::TaskStatus::*;
use dtask_core::state::{HistoryPosition, Reconciler};

use super::super::variants::{close, text};
use super::*;

pub(super) const SCRIPTS: [Script; 2] = [invalid_rows, outdated_run];

/// Restores an empty backup with `rows`. Returns `None` if the restore refuses them.
fn restore(it: &Bench, rows: &HistoryBatch, token: u64) -> Option<State> {
    let position = HistoryPosition { epoch: 1, through: rows.through, token };
    let mut restore =
        Reconciler::begin(Bench::new(&it.profile).ok()?.state, position, time(0)).ok()?;
    for row in &rows.tasks {
        restore.add_task(row.clone(), &rows.runs, &rows.attempts).ok()?;
    }
    Some(restore.finish("").ok()?.0)
}

fn backlog(state: &State) -> HistoryBatch {
    state.history_batch(state.stored(), 100).unwrap_or_default()
}

/// Other programs can write to the database, so a restore refuses what no node would write.
fn invalid_rows(it: &mut Bench) -> Verdict {
    script! { it, 0: [create("s", |_| ())] => Applied::Created { .. }, }
    // Each of these gives a field a valid value, or one that is just too large if `more` is 1.
    let edits: [fn(&mut TaskRow, &mut u64, usize); 6] = [
        |row, _, more| row.view.priority = 9 + more as u8,
        |row, _, more| row.view.name = text(512 + more).into(),
        |row, _, more| row.view.payload = text(PAYLOAD_BYTES_MAX + more).into(),
        |row, _, more| row.view.serial = (1 << 52) - 1 + more as u64,
        |row, _, more| {
            let reason = text((PAYLOAD_BYTES_MAX - 1) * more);
            row.view.last_run.iter_mut().for_each(|run| run.reason = reason.into());
        },
        |_, token, more| *token = (1 << 52) - 1 + more as u64,
    ];
    for (number, more) in (0..edits.len()).flat_map(|number| [(number, 0), (number, 1)]) {
        let (mut rows, mut token) = (backlog(&it.state), 0);
        rows.tasks.iter_mut().for_each(|row| edits[number](row, &mut token, more));
        let fits = restore(it, &rows, token).map(|state| state.attempts_opened() >= token);
        hold!("S45", fits == (more == 0).then_some(true), "edit {number} + {more} gives {fits:?}");
    }
    // S29: an unknown task may have run since the backup.
    hold!("S29", it.state.restore(time(60), "").is_ok(), "a backup cannot be restored");
    script! { it, 60: [create("t", |it| it.is_resend = true)] => Applied::Refused(Forgotten), }
    Ok(())
}

/// If a gap has lost the newest row of a run, its attempt's row decides what became of it.
fn outdated_run(bench: &mut Bench) -> Verdict {
    let ends = [Outcome::Succeeded, Outcome::Cancelled, Outcome::Failed, Outcome::Interrupted];
    let outcomes = ends.map(Some).into_iter().chain([None]);
    for (outcome, status) in outcomes.zip([Succeeded, Cancelled, Failed, Skipped, Running]) {
        let it = &mut Bench::new(&bench.profile)?;
        it.apply(0, &[schedule(Default::default())])?;
        it.apply(0, &[it.trigger(Rerun::default())])?;
        let runs = backlog(&it.state).runs;
        let end = outcome.map(|outcome| close(Token(1), |it| it.outcome = outcome));
        let commands = [it.open(1), it.trigger(Rerun::default())].into_iter().chain(end);
        it.apply(0, &Vec::from_iter(commands))?;
        let restored = restore(it, &HistoryBatch { runs, ..backlog(&it.state) }, 1);
        let mut rows = restored.iter().flat_map(|state| backlog(state).runs);
        let run =
            rows.find(|row| row.view.run.0 == 1).map(|row| (row.view.status, row.view.attempts));
        hold!("S45", run == Some((status, 1)), "a run is restored as {run:?} after {outcome:?}");
    }
    Ok(())
}
