//! A leader without a history database, and with databases that do not match its log (P9.2, P9.5).

use dtask_core::api::{MembershipRequest, Reply, Request};
use dtask_core::effect::{Effect, HistoryMisfit, LogEvent};
use dtask_core::fair_queue::Principal;
use dtask_core::id::{Incarnation, NodeId};
use dtask_core::member::NodeInfo;
use dtask_core::node::Input;
use dtask_core::spec::{AttemptOutcome, TaskDraft};

use super::Rig;
use super::rig::{STEP, hello, task};
use crate::check::{Verdict, hold};

/// The finished tasks that a leader without a database keeps, and 10% more until it evicts.
const KEPT: u64 = 10;

pub(super) fn run() -> Verdict {
    l17_memory_is_limited_without_a_database()?;
    s150_default_database_replaces_none_and_is_not_shared()?;
    s159_relative_path_replaces_no_database()?;
    s18_only_the_logs_database_is_written()
}

/// S159: a single voter accepts a first database at a relative path, but no empty replacement.
fn s159_relative_path_replaces_no_database() -> Verdict {
    for (is_relative, expected) in [(true, 7), (false, 8)] {
        let mut rig = Rig::start(|it| it.has_relative_history = is_relative)?;
        for epoch in [7, 8] {
            rig.feed(Input::HistoryFailed { why: "the file is gone".into() });
            rig.feed(Input::HistoryReady { epoch, through: 0 });
            rig.run_for(3 * STEP)?;
        }
        let named = rig.state().history_epoch();
        hold!("S159", named == expected, "the log names database {named} instead of {expected}");
    }
    Ok(())
}

/// S150: a node without `--history` uses only its first database, and lets no node join.
fn s150_default_database_replaces_none_and_is_not_shared() -> Verdict {
    let mut rig = Rig::start(|it| it.has_default_history = true)?;
    for epoch in [7, 8] {
        rig.feed(Input::HistoryFailed { why: "the file is gone".into() });
        rig.feed(Input::HistoryReady { epoch, through: 0 });
        rig.run_for(3 * STEP)?;
        let named = rig.state().history_epoch();
        hold!("S150", named == 7, "the log names database {named} after {epoch} was opened");
    }
    let opens = rig.observe(50, STEP)?.iter().any(|it| matches!(it, Effect::OpenHistory { .. }));
    hold!("S150", opens, "the refused database is not opened again after 5 s");
    let member = Box::new(NodeInfo { grpc: "n2:7171".into(), ..NodeInfo::default() });
    let join =
        MembershipRequest::Join { incarnation: Incarnation(2), previous_id: NodeId(0), member };
    rig.request(Principal::Connection(0), Request::Members(join));
    let effects = rig.observe(3, STEP)?;
    let is_refusal = |it: &Effect| matches!(it, Effect::Reply { reply: Reply::Rejected(_), .. });
    hold!("S150", effects.iter().any(is_refusal), "a node may join: {effects:?}");
    Ok(())
}

/// L17: with `--history none`, the leader evicts by number and by size. S62: the host gets each
/// attempt once, for its metrics.
fn l17_memory_is_limited_without_a_database() -> Verdict {
    let limit = 200_000;
    let mut rig = Rig::start(|it| (it.finished_kept, it.outbox_bytes_max) = (KEPT, limit))?;
    let (session, mut total, mut counted) = (rig.connect(hello(0, 30)), 0, 0);
    for (count, bytes, kept) in [(KEPT, 0, KEPT), (1, 0, KEPT + 1), (30, 0, KEPT), (1, 120_000, 0)]
    {
        rig.feed(Input::HistoryReady { epoch: 0, through: 0 });
        let draft = || TaskDraft { payload: vec![b'p'; bytes].into(), ..TaskDraft::default() };
        rig.submit((total..total + count).map(|number| task(&format!("t{number}"), draft())));
        rig.run_for(3 * STEP)?;
        rig.feed(Input::HistoryFailed { why: "stray".into() });
        // Most attempts end while the leader waits for more changes to count.
        for (ends, span) in [(1, STEP / 100), (usize::MAX, STEP / 100), (0, STEP / 2)] {
            rig.finish(session, ends, AttemptOutcome::Succeeded);
            for effect in rig.observe(16, span)? {
                let Effect::StoreHistory(batch) = effect else { continue };
                counted += batch.attempts.len() as u64;
            }
        }
        total += count;
        hold!("S62", counted == total, "{counted} of {total} attempts are counted");
        let (found, size) = (rig.state().finished_in_memory(), rig.state().outbox_bytes());
        let is_right = size <= limit / 2 && (kept..=KEPT + 1).contains(&found);
        hold!(
            "L17",
            is_right,
            "{found} of {total} finished tasks are in memory, with {size} bytes"
        );
    }
    Ok(())
}

/// S18: a database that is newer than the log, or that the cluster has replaced, gets no rows. The
/// leader logs the cause once, and opens the database again after 5 s.
fn s18_only_the_logs_database_is_written() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let cases = [
        (7, 1_000, Err(Some(HistoryMisfit::NewerThanLog))),
        (7, 1, Err(None)),
        (8, 0, Ok(())),
        (9, 1, Err(Some(HistoryMisfit::Replaced))),
        (8, 2_000, Err(Some(HistoryMisfit::NewerThanLog))),
    ];
    for (number, (epoch, through, expected)) in cases.into_iter().enumerate() {
        rig.submit([task(&format!("t{number}"), TaskDraft::default())]);
        rig.feed(Input::HistoryReady { epoch, through });
        let (mut is_written, mut opens, mut logged) = (false, 0, Vec::new());
        for effect in rig.observe(if expected.is_ok() { 5 } else { 54 }, STEP)? {
            match effect {
                Effect::StoreHistory(batch) => {
                    is_written = true;
                    rig.feed(Input::HistoryStored { epoch, through: batch.through });
                }
                Effect::OpenHistory { .. } => opens += 1,
                Effect::Note(LogEvent::HistoryRefused { misfit, .. }) => logged.push(misfit),
                _ => {}
            }
        }
        let has_cause = logged == expected.err().flatten().as_slice();
        hold!(
            "S18",
            has_cause && is_written == expected.is_ok() && opens == usize::from(!is_written),
            "database {epoch} at {through} is written: {is_written}, opened {opens} times: {logged:?}"
        );
    }
    Ok(())
}
