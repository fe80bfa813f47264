//! Scripts for the rules of level 5 that keep work from being repeated, dropped or run too early.

use dtask_core::id::Token;
use dtask_core::spec::{AttemptOutcome, Conditions, Debounce, OnFailure};
use dtask_core::state::Applied::*;
use dtask_core::state::Command::{Cancel, Delete};
use dtask_core::state::Refusal::*;
use dtask_core::state::view::TaskStatus::{self, Failed, Ready, Skipped, Waiting};
use dtask_core::state::{ArchivedTaskRef, OriginalRun, RerunKind};

use super::super::variants::close;
use super::*;

pub(super) const SCRIPTS: [Script; 5] =
    [at_most_once, retries, retried_cleanup, debounced_commands, unique_commands];

const INDEX_1: &[u8] = br#"{"argv":["./index","1"]}"#;
const INDEX_2: &[u8] = br#"{"argv":["./index","2"]}"#;
const INVOICE: &[u8] = br#"{"argv":["./invoice","1"]}"#;

impl Bench {
    fn has(&self, id: &str, status: TaskStatus) -> bool {
        self.view(id).is_ok_and(|task| task.status == status)
    }

    fn set_conditions(&mut self, edit: impl FnOnce(&mut Conditions)) {
        let mut conditions = Conditions::default();
        edit(&mut conditions);
        self.profile.conditions = conditions.boxed();
    }

    /// Starts an attempt of the latest run of a one-off task.
    fn start(&self, id: &str, attempt: u16) -> Command<'static> {
        let (task, run) = (self.task(id), self.view(id).map_or(1, |it| it.runs_count));
        let target = self.state.live_run(task, RunNumber(run)).unwrap_or(task);
        Command::Open(Open { target, attempt, instance: WORKER })
    }

    fn retry(&self, id: &str) -> Command<'static> {
        let run = self.view(id).map_or(1, |it| it.runs_count);
        Command::Trigger { target: self.task(id), rerun: retry_of(run) }
    }
}

fn retry_of(run: u32) -> Rerun<'static> {
    let original = OriginalRun {
        run: RunNumber(run),
        scheduled_for: time(0),
        moved_from: None,
        payload: None,
        revision: 1,
        journal: &[],
    };
    Rerun { kind: RerunKind::RetryLatest, original: Some(original), ..Rerun::default() }
}

fn submit(id: &'static str, payload: &'static [u8]) -> Command<'static> {
    create(id, |it| it.payload = payload)
}

fn end(token: u64, outcome: AttemptOutcome, exit_code: Option<i32>) -> Command<'static> {
    close(Token(token), |it| (it.outcome, it.exit_code, it.retryable) = (outcome, exit_code, true))
}

fn fail(token: u64) -> Command<'static> {
    end(token, AttemptOutcome::Failed, Some(1))
}

/// An at-most-once run uses its retries only for failures that its handler has reported.
fn at_most_once(it: &mut Bench) -> Verdict {
    it.profile.retry.max_retries = 3;
    it.set_conditions(|it| it.at_most_once = true);
    script! { it as "S138",
        0: ["a", "b", "c", "d"].map(|id| submit(id, b"")) => Created { .. },
        0: [it.start("a", 1), fail(1)] => Closed { retried: true, .. },
        0: [it.start("b", 1), end(2, AttemptOutcome::TimedOut, None)] => _ if it.has("b", Failed),
        0: [it.start("c", 1), end(3, AttemptOutcome::Failed, Some(-9))] => _ if it.has("c", Failed),
        0: [it.start("d", 1), end(4, AttemptOutcome::Failed, Some(137))]
            => _ if it.has("d", Failed),
    }
    Ok(())
}

/// `s` depends on `up`, and `last` on `s`. Only a trigger runs `s` after `up` has failed.
fn retries(it: &mut Bench) -> Verdict {
    it.set_conditions(|_| ());
    script! { it, 0: [submit("up", b"")] => Created { .. }, }
    it.set_conditions(|it| it.after = vec!["up".into()]);
    script! { it as "S139",
        0: [submit("s", b""), it.start("up", 1), fail(1)] => Closed { .. } if it.has("s", Skipped),
        1: [it.retry("s")] => Fired { .. } if it.has("s", Skipped),
        2: [it.retry("up"), it.retry("s")] => Fired { .. } if it.has("s", Waiting),
    }
    it.set_conditions(|it| it.after = vec!["s".into()]);
    script! { it as "S139",
        3: [submit("last", b""), it.start("up", 1), fail(2)]
            => Closed { .. } if it.has("s", Skipped) && it.has("last", Skipped),
        4: [it.trigger(Rerun::default())] => Fired { .. } if it.has("s", Ready),
        5: [it.start("s", 1), fail(3), it.retry("s")] => Fired { .. } if it.has("s", Skipped),
        6: [it.retry("up"), it.retry("s")] => Fired { .. },
        7: [it.start("up", 1), close(Token(4), |_| ())] => Closed { .. } if it.has("s", Ready),
        8: [it.start("s", 1), fail(5), Delete { target: it.task("up"), cancel: false }] => Done,
        9: [it.retry("s")] => Fired { .. } if it.has("s", Ready),
        9: [Delete { target: it.task("s"), cancel: true }, it.retry("last")]
            => Refused(UpstreamUnknown),
    }
    let row = it.view("last")?;
    let archived = Box::new(ArchivedTaskRef::of(&row, u64::MAX));
    script! { it as "S139",
        10: [it.store_all()] => Done,
        10: [Command::Rerun { archived, rerun: retry_of(1) }]
            => Refused(UpstreamUnknown) if it.state.find("last").is_none(),
    }
    Ok(())
}

/// A retried cleanup that is not needed counts as a success, also for a later dependent.
fn retried_cleanup(it: &mut Bench) -> Verdict {
    it.set_conditions(|_| ());
    script! { it,
        0: [create("up", |it| it.open = Some(WORKER)), close(Token(1), |_| ())] => Closed { .. },
    }
    it.set_conditions(|it| (it.after, it.on_failure) = (vec!["up".into()], OnFailure::Only));
    script! { it as "S139",
        0: [submit("s", b"")] => Created { .. } if it.has("s", Skipped),
        1: [it.retry("s")] => Fired { .. } if it.has("s", Skipped),
    }
    it.set_conditions(|it| it.after = vec!["s".into()]);
    script! { it as "S139", 2: [submit("last", b"")] => Created { .. } if it.has("last", Ready), }
    Ok(())
}

/// Neither the submit nor the start of a debounced task skips one of another program or type.
fn debounced_commands(it: &mut Bench) -> Verdict {
    it.set_conditions(|_| ());
    (it.profile.kind, it.profile.key) = ("exec".into(), "k".into());
    it.profile.debounce = Some(Debounce::BufferLatest { postpone_max_ms: None });
    let later =
        |id, payload| create(id, |it| (it.payload, it.start) = (payload, Start::At(time(100))));
    script! { it as "S140",
        0: [later("a", INDEX_1), later("b", INVOICE)] => Created { .. } if it.has("a", Waiting),
        1: [later("c", INDEX_2)] => Created { .. } if it.has("a", Skipped) && it.has("b", Waiting),
    }
    it.profile.kind = "mail".into();
    script! { it as "S140",
        2: [submit("d", INDEX_2)] => Created { .. },
        2: [it.start("d", 1)] => Opened { .. } if it.has("b", Waiting) && it.has("c", Waiting),
    }
    Ok(())
}

/// A unique key is shared only by equal commands, also after an edit and after its task has ended.
fn unique_commands(it: &mut Bench) -> Verdict {
    it.profile.kind = "exec".into();
    it.set_conditions(|it| (it.unique, it.unique_for_ms) = (Some("k".into()), Some(10_000)));
    script! { it as "S141",
        0: [submit("s", INDEX_1), submit("a", INDEX_2)] => Refused(UniqueKeyConflict),
        0: [submit("a", INDEX_1)] => Duplicate { .. },
        0: [submit("a", INVOICE)] => Refused(UniqueKeyConflict),
        1: [it.update(Start::Ready, |it| it.payload = INVOICE), submit("b", INDEX_1)]
            => Refused(UniqueKeyConflict),
        2: [Cancel { target: it.task("s"), key: None }, it.store_all(), submit("b", INDEX_1)]
            => Refused(UniqueKeyConflict),
        3: [submit("b", INVOICE)] => Duplicate { .. },
        10: [submit("c", INDEX_1)] => Created { .. },
    }
    Ok(())
}
