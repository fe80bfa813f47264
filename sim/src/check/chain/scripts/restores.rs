//! Scripts for restores from history rows (S45).

use dtask_core::limits::PAYLOAD_BYTES_MAX;
use dtask_core::spec::AttemptOutcome::{Cancelled, Failed, Interrupted, Lost, Succeeded};
use dtask_core::spec::Conditions;
use dtask_core::spec::workflows::steps::{self, StepTask, WorkflowStep};
use dtask_core::state::Refusal::Forgotten;
use dtask_core::state::outbox::{HistoryBatch, TaskRow};
use dtask_core::state::{HistoryPosition, Reconciler, WarningKind};

use super::super::variants::{close, text};
use super::*;
use crate::world::history::{HistoryDb, ready};

/// Restores a backup with the rows of `db`, and returns its warnings. Returns `None` if it fails.
fn restore(it: &mut Bench, db: &HistoryDb, token: u64, now: Timestamp) -> Option<Vec<WarningKind>> {
    let position = HistoryPosition { epoch: 1, through: db.through(), token };
    let backup = std::mem::replace(&mut it.state, State::new(IndexKey::default()));
    let restore = ready(Reconciler::read(db, position, backup, now)).ok()?;
    let (state, report) = restore.finish("").ok()?;
    it.state = state;
    Some(report.warnings.into_iter().map(|it| it.kind).collect())
}

/// Stores the changes of `state` that `db` lacks, after `edit`.
fn store(db: &mut HistoryDb, state: &State, edit: impl FnOnce(&mut HistoryBatch)) -> Verdict {
    let Some(mut rows) = state.history_batch(db.through(), 1_000) else { return Ok(()) };
    rows.epoch = 1;
    edit(&mut rows);
    hold!("S18", db.open(rows.cluster, 1).and(db.store(&rows)).is_ok(), "{rows:?} is refused");
    Ok(())
}

/// Other programs can write to the database, so a restore refuses what no node would write.
pub(super) fn invalid_rows(it: &mut Bench) -> Verdict {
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
        let (mut db, mut token) = (HistoryDb::default(), 0);
        store(&mut db, &it.state, |rows| edits[number](&mut rows.tasks[0], &mut token, more))?;
        let new = &mut Bench::new(&it.profile)?;
        let fits = restore(new, &db, token, time(0)).map(|_| new.state.attempts_opened() >= token);
        hold!("S45", fits == (more == 0).then_some(true), "edit {number} + {more} gives {fits:?}");
    }
    // S29: an unknown task may have run since the backup.
    hold!("S29", it.state.restore(time(60), "").is_ok(), "a backup cannot be restored");
    script! { it, 60: [create("t", |it| it.is_resend = true)] => Applied::Refused(Forgotten), }
    Ok(())
}

/// Restores the backups of `restores.txt` that `seed` selects. Any 40 seeds in a row select all.
pub(super) fn stories(seed: u64, profile: &Profile) -> Verdict {
    let mut base = Profile { kind: "k".into(), run_timeout_ms: 30_000, ..profile.clone() };
    let (retry, mut turns) = (&mut base.retry, (0..40).cycle());
    (retry.max_retries, retry.backoff_base_ms, retry.backoff_max_ms) = (1, 15_000, 15_000);
    for line in include_str!("restores.txt").lines().filter(|line| !line.starts_with('#')) {
        let (story, expected) = line.split_once(" => ").unzip();
        let words = Vec::from_iter(story.unwrap_or(line).split(' '));
        let (first, len) = (words.iter().position(|word| *word == "|").unwrap_or(0), words.len());
        let pairs = (first..=len).flat_map(|end| (first..end).map(move |at| (at, end)));
        let pairs = pairs.filter(|pair| expected.is_none() || *pair == (first, len));
        for (at, end) in pairs.filter(|_| turns.next() == Some(seed % 40)) {
            let name = |why| Violation::new("S45", format!("words {at} to {end} of {line}: {why}"));
            story_is_restored(&base, &words[..end], at, expected).map_err(|it| name(it.detail))?;
        }
    }
    Ok(())
}

/// Takes a backup after `at` words, and restores it after the last.
fn story_is_restored(base: &Profile, words: &[&str], at: usize, expected: Option<&str>) -> Verdict {
    let (mut old, mut new, mut db) = (Bench::new(base)?, Bench::new(base)?, HistoryDb::default());
    for (index, word) in words.iter().enumerate() {
        step(&mut old, base, words[0], word)?;
        (index < at).then(|| step(&mut new, base, words[0], word)).transpose()?;
        let has = |word| words[..index].contains(&word);
        store(&mut db, &old.state, |rows| {
            rows.runs.retain(|_| !has("lag"));
            rows.attempts.retain(|_| !has("stall"));
            rows.through = if has("lag") { rows.after } else { rows.through };
            let outdated = rows.tasks.iter_mut().filter(|_| words[0].contains("level2"));
            outdated.for_each(|row| row.view.progress = Default::default());
        })?;
        (*word == "sweep").then(|| db.sweep(0));
    }
    let warnings = restore(&mut new, &db, old.state.attempts_opened(), old.state.at());
    store(&mut db, &new.state, |_| ())?;
    let runs = db.runs().map(|run| format!("{}/{}", run.view.status.name(), run.view.attempts));
    let (runs, parts) = (Vec::from_iter(runs).join(" "), expected.unwrap_or("").split(" & "));
    let name = |kind| format!("{kind:?}").replace("RunNumber(", "").replace("))", ")");
    let is_warned = warnings.as_ref().is_some_and(|kinds| kinds.iter().map(name).eq(parts.skip(1)));
    let fits = is_warned && expected.is_none_or(|it| it.split(" & ").next() == Some(&runs));
    hold!("S45", fits, "the runs are {runs:?}, with the warnings {warnings:?}");
    hold!("S29", old.state.restore(old.state.at(), "").is_ok(), "a backup cannot be restored");
    let future = "store open resend start end start resume end start end fire start end fire store";
    for word in future.split(' ').filter(|_| expected.is_none()) {
        let [is, was] = [&mut new, &mut old].map(|it| step(it, base, words[0], word));
        let (is, was) = (is?, was?);
        hold!("S45", is == was, "a later `{word}` gives {is}, not {was}");
    }
    Ok(())
}

/// Applies a word to a story's tasks, and describes what a client and a worker then see.
fn step(it: &mut Bench, base: &Profile, spec: &str, word: &str) -> Result<String, Violation> {
    let has = |what| word.contains(what) || spec.contains(what) && (word != "a" || what == "key");
    let mut own = Conditions { at_most_once: has("once"), ..Default::default() };
    own.lost_retries = has("lossy").then_some(2);
    own.after.extend(has("after").then(|| "a".into()));
    (own.needs.broadcast, own.retain_ms) = (has("all"), has("retain").then_some(20_000));
    let kind = if has("flow") { steps::KIND } else { ["k", "l"][usize::from(has("type"))] }.into();
    let key = if has("key") { "key" } else { "" }.into();
    it.profile = Profile { kind, key, conditions: own.boxed(), ..base.clone() };
    let (profile, on_failure) = (base.clone(), Default::default());
    let work = StepTask { priority: 5, profile, payload: "".into(), reused_result: None };
    let x = WorkflowStep { name: "x".into(), after: vec![], on_failure, work };
    let y = WorkflowStep { name: "y".into(), after: vec!["x".into()], ..x.clone() };
    let table = steps::table(&[x, y]).ok().filter(|_| has("flow"));
    let payload = table.as_deref().unwrap_or(if has("edit") { b"new" } else { b"old" });
    let (max_runs, from_finish) = (has("max").then_some(3), has("finish"));
    let details = ScheduleDetails { max_runs, from_finish, ..Default::default() };
    let start = if has("timed") { Start::At(time(60)) } else { Start::Ready };
    let start = if has("every") { every(1_000, Some(1_020), details) } else { start };

    let (state, target, second) = (&it.state, it.task("s"), |at: Timestamp| at.since(time(0)));
    let ready = state.ready_class_ids().flat_map(|class| state.ready(class));
    let ready = ready.min_by_key(|it| state.run_of(it.target).map(|(id, run)| (id, run.run)));
    let begins = ready.and_then(|run| state.profile_of(run.target)).is_some_and(Profile::has_steps);
    let next = ready.map(|it| Open { target: it.target, attempt: it.attempt, instance: WORKER });
    let workers = if has("all") { vec!["v", "w"] } else { vec![] };
    let open = state.open_attempts().find(|it| it.instance != InstanceId::SCHEDULER);
    let end = |outcome| open.map(|open| close(open.token, |it| it.outcome = outcome));
    let due = state.due_time(target, Timestamp::MAX).filter(|_| word == "fire");
    let now = second(due.unwrap_or(state.at())).as_secs() as i64;
    let rerun = Rerun { payload: has("own").then_some(b"own"), ..Default::default() };
    let command = match word.split('.').next().unwrap_or(word) {
        "a" => Some(create("a", |_| ())),
        "submit" | "resend" => Some(create("s", |it| (it.start, it.payload) = (start, payload))),
        "start" if begins => ready.map(|run| Command::Begin { target: run.target, workers }),
        "start" => next.map(Command::Open),
        "end" => end(if has("bad") { Failed } else { Succeeded }),
        "lose" => end(Lost),
        "halt" => end(if has("cancel") { Cancelled } else { Interrupted }),
        "fire" => due.map(|_| it.fire(now, now + 1_000, false)),
        "trigger" => Some(it.trigger(rerun)),
        "edit" => Some(it.update(start, |it| it.payload = payload)),
        "pause" => Some(Command::Pause { target, note: "" }),
        "resume" => Some(Command::Resume { target, resume_point: None }),
        "cancel" => Some(Command::Cancel { target, key: None }),
        "delete" => Some(Command::Delete { target, cancel: true }),
        "open" => Some(Command::SetQueuePause { queue: "", pause: None }),
        other => (other == "store").then(|| it.store_all()),
    };
    let answer = it.apply(now + 10, command.as_slice())?;
    let is_new = word == "resend" && !matches!(answer, Applied::Repeated { .. });
    let given = it.state.open_attempts().map(|open| it.state.assignment(open.target, open.token));
    let view = it.view("s").ok().filter(|view| view.finished_at.is_none());
    let view = view.map(|it| (it.status, it.next_run_at, it.progress, it.wait.map(|it| it.code)));
    let end = it.state.finished_task("s").filter(|_| it.view("s").is_err()).map(|it| it.status);
    let text = format!("{is_new} {:?} {view:?} {end:?}", Vec::from_iter(given));
    // Tokens from after a restore depend on the time of the backup, and results lack `output`.
    let parts = text.split_inclusive(|it: char| !it.is_ascii_digit()).filter(|it| it.len() != 11);
    Ok(String::from_iter(parts).replace(r#",\"output\":\"\""#, ""))
}

#[cfg(test)]
mod tests {
    use dtask_core::spec::{Backoff, TaskDraft};

    /// A seed runs only some of the stories.
    #[test]
    fn every_story_is_restored() {
        let draft = TaskDraft { id: "s", kind: "k", queue: "team/q", ..TaskDraft::default() };
        let mut profile = draft.check().expect("the task is valid").profile;
        profile.retry.backoff = Backoff::Fixed;
        for seed in 0..40 {
            let verdict = super::stories(seed, &profile);
            assert!(verdict.is_ok(), "{verdict:?}");
        }
    }
}
