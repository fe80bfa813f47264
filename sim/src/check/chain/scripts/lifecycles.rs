//! Scripts that follow a few tasks and ids through exact times and long periods.

use dtask_core::id::Token;
use dtask_core::limits::{self, RESULT_BYTES_MAX};
use dtask_core::spec::{AttemptOutcome, Conditions, NotifyEvent, StrictDedup, text::JsonString};
use dtask_core::state::Applied::*;
use dtask_core::state::Command::{Cancel, Claim, Delete, Pause, Resume, Revive};
use dtask_core::state::Refusal::*;
use dtask_core::state::view::{BackfillView, TaskStatus};
use dtask_core::state::{
    ArchivedTaskRef, AuditAction, Backfill, DroppedRows, RequestId, ResumePoint, SkippedFires,
};

use super::super::variants::{close, text};
use super::*;

pub(super) const SCRIPTS: [Script; 6] =
    [fire_times, period_from_finish, ids, chosen_ids, unique_keys, departures];

/// A command that moves the next fire time must fit the one that is due (P2.2), and a full
/// namespace refuses every command that adds work (P12.10).
fn fire_times(it: &mut Bench) -> Verdict {
    script! { it, 0: [schedule(Default::default())] => Created { .. }, }
    let (target, due) = (it.task("s"), |second| SkippedFires::new(time(second), 0));
    let resume = |revision, from, next| {
        let (next, position) = (Some(time(next)), Default::default());
        let point = ResumePoint { revision, next, skipped: due(from), position };
        Resume { target, resume_point: Some(point) }
    };
    let edit = |it: &Bench, period, from: Option<i64>, next| {
        it.update(every(period, next, Default::default()), |it| it.skipped = from.map(due))
    };
    let cursor = Some(BackfillView { next: time(0), end: time(14), parallel: 100 });
    let backfill = || Command::Backfill(Backfill { target, revision: 2, cursor, key: None });
    let quota = |bytes| set_quotas(|it| it.namespace_quota = Some(bytes));
    let pause_all = Command::SetQueuePause { queue: "", pause: Some("") };
    script! { it,
        10: [Pause { target, note: "" }, resume(2, 10, 20)] => Refused(Stale),
        10: [resume(1, 0, 20)] => Refused(Stale),
        10: [resume(1, 10, 10)] => Refused(Stale),
        10: [resume(1, 10, 20)] => Done if it.state.next_fire() == Some(time(20)),
        20: [edit(it, 7, None, Some(27))] => Refused(Stale),
        20: [edit(it, 7, Some(20), Some(20))] => Refused(Stale),
        20: [edit(it, 7, Some(10), Some(27))] => Refused(Stale),
        20: [edit(it, 7, Some(20), Some(27))] => Done if it.view("s")?.runs_count == 2,
        21: [quota(limits::CLASS_COST), backfill()] => Refused(NamespaceFull),
        21: [it.trigger(Rerun::default())] => Refused(NamespaceFull),
        21: [create("t", |_| ())] => Refused(NamespaceFull),
        21: [quota(limits::NAMESPACE_QUOTA), backfill(), it.fire(0, 14, true)] => Refused(Stale),
        21: [it.fire(0, 0, true)] => Refused(Stale),
        21: [pause_all, it.fire(0, 7, true)] => Refused(Paused),
        27: [Command::SkipAhead, it.fire(27, 34, false)] => Refused(Stale),
        27: [it.fire(0, 7, true), Cancel { target, key: None }] => Stopping { .. },
    }
    let row = it.view("s")?;
    let archived =
        |revision| Box::new(ArchivedTaskRef { revision, ..ArchivedTaskRef::of(&row, 0) });
    let revive = |revision, next| Revive { archived: archived(revision), next: time(next) };
    script! { it,
        27: [quota(limits::CLASS_COST), revive(2, 34)] => Refused(NamespaceFull),
        27: [Command::Rerun { archived: archived(2), rerun: Rerun::default() }]
            => Refused(NamespaceFull) if row.progress.phase == Some(time(27)),
        27: [quota(limits::NAMESPACE_QUOTA), revive(2, 27)] => Refused(Stale),
        27: [revive(1, 34)] => Refused(Stale),
        27: [revive(2, 34), revive(2, 41)] => Done if it.state.next_fire() == Some(time(34)),
        28: [edit(it, 9, None, None)] => Done if it.view("s")?.progress.phase.is_none(),
    }
    Ok(())
}

/// A failure pauses a schedule and posts its output as plain text. A lower `max_runs` ends it.
fn period_from_finish(it: &mut Bench) -> Verdict {
    let notify = vec![(NotifyEvent::Failure, "http://hook".into())];
    it.profile.conditions = Conditions { notify, ..Default::default() }.boxed();
    let own =
        ScheduleDetails { from_finish: true, pause_after_failures: Some(1), ..Default::default() };
    let runs = |max| ScheduleDetails { max_runs: Some(max), ..own.clone() };
    let tail = b"\x1b[1;31mred\x1b[0m\0 [1m\r\n50%\r100%\t.\n\n";
    let fail = close(Token(1), |it| (it.outcome, it.tail) = (AttemptOutcome::Failed, tail));
    let log = format!(r#""log":{}"#, JsonString("red [1m\n50%\n100%\t."));
    let has_log = |task: TaskView| String::from_utf8_lossy(&task.payload).contains(&log);
    script! { it,
        0: [schedule(runs(5))] => Created { .. },
        10: [it.fire(10, 20, false)] => Fired { .. } if it.state.next_fire().is_none(),
        12: [it.open(1), fail] => Closed { .. } if has_log(it.view("s~failure.2")?)
            && it.state.audit_entries_after(0).any(|(_, it)| it.action == AuditAction::Pause),
        22: [Resume { target: it.task("s"), resume_point: None }, it.fire(22, 32, false)]
            => Fired { .. },
        23: [it.open(2), it.update(every(10, Some(33), runs(2)), |_| ()), close(Token(2), |_| ())]
            => Closed { .. } if it.view("s")?.status == TaskStatus::Succeeded,
    }
    Ok(())
}

/// An eviction affects only its own partition, and only for the deduplication window (P8.2).
fn ids(it: &mut Bench) -> Verdict {
    let submit = |id, name, is_resend| create(id, |it| (it.name, it.is_resend) = (name, is_resend));
    let claim = |request| Claim { request, content: 0 };
    let key = |request, is_resend| Some(RequestId { request, content: 0, is_resend });
    let keyed = |it: &Bench, key| it.trigger(Rerun { key, ..Default::default() });
    let strict = StrictDedup::new(&["a"]).ok();
    script! { it,
        0: [submit("s", "old", false)] => Created { .. },
        0: [Delete { target: it.task("s"), cancel: false }] => Done if it.state.find("s").is_none(),
        0: [submit("s", "new", false), submit("s", "old", true)] => Refused(Deleted),
        0: [submit("s", "other", true)] => Refused(IdConflict),
        0: [set_quotas(|it| (it.dedup_ids_max, it.strict_dedup) = (Some(2), strict))] => Done,
        0: ["a/1", "a/2", "a/3"].map(claim) => Done,
        0: [submit("a/x", "", false)] => Refused(Evicted) if !it.state.forgets_ids_early(),
        0: ["b/1", "b/2", "b/3", "c/1", "c/2", "c/3"].map(claim) => Done,
        0: [submit("b/x", "", true)] => Refused(Evicted) if it.state.checks_chosen_ids(),
        0: [submit("d/x", "", true), submit("c/x", "", true)] => Refused(Evicted),
        0: [key("1", true), key("2", false), key("3", false)].map(|k| keyed(it, k)) => Fired { .. },
        600: [keyed(it, key("1", false))] => Refused(Forgotten),
        3599: [] => Done if it.state.remembered_ids() == 2 && it.state.forgets_ids_early(),
        3600: [] => Done if it.state.remembered_ids() == 0 && !it.state.forgets_ids_early()
            && !it.state.checks_chosen_ids() && it.state.dedup_position().expired == 0,
        4200: [] => Done if it.state.dedup_position().expired == it.state.changes(),
    }
    Ok(())
}

/// Generated ids neither evict a chosen id nor need history, and an evicted chosen id does (P8.2).
fn chosen_ids(it: &mut Bench) -> Verdict {
    let submit = |id, is_generated| create(id, |it| it.is_id_generated = is_generated);
    let finish = |it: &mut Bench, id, is_generated| -> Verdict {
        script! { it,
            0: [submit(id, is_generated)] => Created { .. },
            0: [Cancel { target: it.task(id), key: None }] => Done,
            0: [it.store_all()] => Done,
            0: [] => Done,
        }
        Ok(())
    };
    script! { it, 0: [set_quotas(|it| it.dedup_ids_max = Some(2))] => Done, }
    finish(it, "a", false)?;
    ["g1", "g2", "g3"].into_iter().try_for_each(|id| finish(it, id, true))?;
    script! { it as "S154", 0: [submit("a", false)] => Repeated { .. }, }
    ["b", "c"].into_iter().try_for_each(|id| finish(it, id, false))?;
    script! { it as "S153", 0: [submit("a", false)] => Refused(Evicted), }
    script! { it as "L32", 0: [submit("g4", true)] => Created { .. }, }
    Ok(())
}

/// `unique_for` and the answers for resends end on time, and leave no claim behind (P8.8).
fn unique_keys(it: &mut Bench) -> Verdict {
    let (unique, unique_for_ms) = (Some("k".into()), Some(10_000));
    it.profile.conditions = Conditions { unique, unique_for_ms, ..Default::default() }.boxed();
    let submit = |id| create(id, |_| ());
    let cancel = |it: &Bench, id| Cancel { target: it.task(id), key: None };
    script! { it,
        0: [submit("a"), submit("b")] => Duplicate { .. } if it.state.claims_len() == 2,
        9: [cancel(it, "a"), submit("c")] => Duplicate { .. },
        10: [submit("d")] => Created { .. },
        10: [cancel(it, "d"), set_quotas(|it| it.live_tasks_max = Some(1)), submit("other/e")]
            => Refused(UniqueKeysFull),
        3599: [submit("b")] => Duplicate { .. } if it.state.claims_len() == 2,
        3600: [submit("b")] => Created { .. },
        3610: [] => Done if it.state.claims_len() == 0,
    }
    Ok(())
}

/// A retired worker leaves memory with its last attempt, and dropped rows are counted (P9.5).
fn departures(it: &mut Bench) -> Verdict {
    let (open, retire) = (Some(WORKER), || Command::RetireInstance { instance: WORKER });
    let start = |id| create(id, |it| it.open = open);
    let result = |token, bytes| close(Token(token), |it| it.output = text(bytes).as_bytes());
    let is_kept = |it: &Bench| it.state.lease_of(WORKER) != limits::LEASE_TTL;
    script! { it,
        0: [schedule(Default::default()), start("a"), result(1, RESULT_BYTES_MAX)]
            => Closed { .. } if it.view("a")?.status == TaskStatus::Succeeded,
        0: [it.store_all()] => Done if it.state.instance(WORKER).is_some(),
        0: [start("b"), result(2, RESULT_BYTES_MAX + 1)]
            => Closed { .. } if it.view("b")?.status == TaskStatus::Failed,
        0: [retire(), start("c")] => Created { opened: None, .. } if is_kept(it),
        0: [REGISTER, it.trigger(Rerun { open, ..Default::default() }), result(3, 0), retire()]
            => Done,
        0: [Command::HistoryDropped { through: it.state.changes() }] => Done
            if it.state.dropped() == DroppedRows { tasks: 1, runs: 1, attempts: 2 } && !is_kept(it),
    }
    // S24: a node halts at an entry of a newer format or level.
    for byte in [0, 1] {
        let mut entry = EntryBuilder::new(it.state.level(), time(0)).finish().to_vec();
        entry[byte] += 1;
        let result = it.state.apply(it.state.applied_index() + 1, &entry, &mut it.changes);
        hold!("S24", result.is_err(), "an entry with the header {:?} is applied", &entry[..5]);
    }
    Ok(())
}
