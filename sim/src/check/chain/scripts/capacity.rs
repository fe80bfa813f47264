//! Scripts that reach the fixed limits: each admits exactly its maximum (B1).

use dtask_core::grant::{Role, Session, SessionKind, TokenGrant};
use dtask_core::limits::*;
use dtask_core::spec::{Conditions, NotifyTargets};
use dtask_core::state::Applied::*;
use dtask_core::state::Command::{Limit, RegisterInstance, SetQueuePause};
use dtask_core::state::Refusal::*;
use dtask_core::state::{LimitsPatch, Patch, QueueTrouble, TroubleKey, TroubleNotice, TroubleRow};

use super::super::variants::text;
use super::*;

pub(super) const SCRIPTS: [Script; 7] =
    [pauses, limits, participants, runs, work, logins, troubles];

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

fn pauses(it: &mut Bench) -> Verdict {
    queues(it, QUEUES_PAUSED_MAX, |queue, on| SetQueuePause { queue, pause: on.then_some("") })?;
    script! { it, 0: [SetQueuePause { queue: "", pause: Some("") }] => Done, }
    Ok(())
}

fn limits(it: &mut Bench) -> Verdict {
    queues(it, QUEUES_LIMITED_MAX, |queue, on| {
        let concurrency = if on { Patch::Set(1) } else { Patch::Clear };
        Limit { queue, new: LimitsPatch { concurrency, ..Default::default() } }
    })
}

/// Fills a table of `max` queues, to which `set` adds a queue or from which it removes one.
fn queues(it: &mut Bench, max: usize, set: fn(&str, bool) -> Command<'_>) -> Verdict {
    let own = QUEUES_PER_NAMESPACE_MAX;
    script! { it, 0: [set("b/0", true)] => Done, }
    for names in [names("a/", own + 1), names("q", max - own)] {
        script! { it, 0: names.iter().map(|name| set(name, true)) => Refused(Full), }
    }
    script! { it, 0: [set("q0", true), set("x", false), set("q0", false), set("x", true)] => Done, }
    Ok(())
}

fn participants(it: &mut Bench) -> Verdict {
    let register = |id| RegisterInstance { instance: InstanceId(id), name: "", lease_ms: 0 };
    script! { it,
        0: (1..=NODES_MAX as u64).chain([1, 99]).map(announce) => Refused(Full),
        0: (1..=INSTANCES_MAX as u64 + 1).map(register) => Refused(Full),
    }
    Ok(())
}

/// A login at its subject's limit ends that subject's oldest session, and no other (S129).
fn logins(it: &mut Bench) -> Verdict {
    fn login(name: &str, second: i64) -> Command<'_> {
        let subject = name.split('#').next().unwrap_or(name).into();
        let grant = TokenGrant {
            hash: [1; 32],
            role: Role::Metrics,
            kinds: Vec::new(),
            queues: Vec::new(),
            namespaced: false,
            created_at: time(second),
            expires_at: Some(time(60)),
            former: Vec::new(),
            children: false,
            session: Some(Box::new(Session { kind: SessionKind::Cli, subject, parent: None })),
        };
        Command::SetGrant { name, grant: Some(Box::new(grant)) }
    }
    let has = |it: &Bench, name: &str| it.state.grants().contains_key(name);
    let names = names("a#", SESSIONS_PER_SUBJECT_MAX - 1);
    script! { it,
        0: [login("b#0", 0)] => Done,
        1: [login("a#old", 1)] => Done,
        2: names.iter().map(|name| login(name, 2)) => Done if has(it, "a#old"),
        3: [login("b#1", 3)] => Done if has(it, "a#old") && has(it, "b#0"),
        4: [login("a#new", 4)] => Done if !has(it, "a#old") && has(it, "a#0") && has(it, "b#0"),
    }
    Ok(())
}

fn troubles(it: &mut Bench) -> Verdict {
    let notice = |group: usize, active| {
        let (trouble, queue, kind) = (QueueTrouble::Failing, "q".into(), "k".into());
        let key = TroubleKey { trouble, queue, kind, group: group as u64 };
        let facts = TroubleRow { since: time(0), count: 3, error: "".into() };
        let (text, path) = ("q fails".into(), "".into());
        Command::Trouble(Box::new(TroubleNotice { key, facts, active, text, path }))
    };
    let notify = NotifyTargets { trouble: Some("https://example.com".into()), ..<_>::default() };
    let update = SettingsUpdate { notify: Some(notify), ..Default::default() };
    script! { it,
        0: [Command::Settings(Box::new(update.clone()))] => Done,
        0: (0..=OPEN_TROUBLES_MAX).map(|group| notice(group, true)) => Refused(Full),
        0: [notice(0, false), notice(OPEN_TROUBLES_MAX, true)] => Done,
    }
    Ok(())
}

/// The payloads that a task's runs retain, its unfinished runs, and its dependents.
fn runs(it: &mut Bench) -> Verdict {
    let (large, open) = (text(PAYLOAD_BYTES_MAX).as_bytes(), Some(WORKER));
    let run = |it: &Bench, payload| it.trigger(Rerun { payload, open, ..Default::default() });
    let edit =
        |it: &Bench, new| it.update(every(10, None, Default::default()), |it| it.payload = new);
    let kept = KEPT_PAYLOADS_MAX as usize / PAYLOAD_BYTES_MAX;
    script! { it,
        0: [schedule(Default::default())] => Created { .. },
        0: (1..kept).map(|_| run(it, Some(large))).chain([edit(it, large)]) => Done,
        0: [run(it, None), edit(it, b"1"), run(it, Some(b"2"))] => Refused(RetainedPayloadsFull),
        0: [run(it, None), edit(it, b"3")] => Refused(RetainedPayloadsFull),
        0: (kept + 1..=UNFINISHED_RUNS_MAX).map(|_| run(it, None)) => Refused(Full),
        10: [it.fire(10, 20, false)] => Fired { run: None, .. },
    }
    it.profile.conditions = Conditions { after: vec!["s".into()], ..Default::default() }.boxed();
    let ids = names("t", DEPENDENTS_MAX + 1);
    script! { it, 10: ids.iter().map(|id| create(id, |_| ())) => Refused(TooManyDependents), }
    Ok(())
}

/// An entry handles a limited number of due rows, and later entries handle the rest (P1.5).
fn work(it: &mut Bench) -> Verdict {
    it.profile.conditions = Conditions { deadline_ms: Some(1_000), ..Default::default() }.boxed();
    let (max, ids) = (ROWS_PER_COMMAND_MAX, names("t", ROWS_PER_COMMAND_MAX + 1));
    script! { it,
        0: ids.iter().map(|id| create(id, |it| it.start = Start::At(time(1)))) => Created { .. },
        1: [] => Done if it.state.queue("team/q").ready as usize == max,
        2: [] => Done if it.state.has_overdue_alarms() && it.changes.finished.len() < max,
        2: [] => Done,
        2: [it.store_all()] => Done if it.state.stored() == max as u64,
        2: (0..4).map(|_| it.store_all()) => Done if it.state.records() == 0,
        3602: [] => Done if it.state.remembered_ids() == 1,
    }
    Ok(())
}
