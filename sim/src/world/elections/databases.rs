//! The vote on a history database, in a cluster whose nodes have different `--history` values. In
//! the main simulation, all nodes have the same one.

use dtask_core::node::{EPOCH_UNKNOWN, Input};
use dtask_core::rng::Rng;

use super::cluster::Layout;
use super::{FOREVER, start};
use crate::check::{Verdict, hold};
use crate::world::names::pick;

/// The milliseconds within which vitals arrive, and the leader's proposal commits.
const DECISION_MAX: u64 = 650;

/// S149: the leader accepts a first database, an empty replacement and `--history none` exactly if a
/// majority has the same.
pub(super) fn s149_new_database_needs_a_majority(layout: &Layout, rng: &mut Rng) -> Verdict {
    let (mut cluster, leader) =
        start(&Layout { submit_every: Some(97), ..layout.clone() }, 0, true)?;
    let others = cluster.others(leader);
    let needed = others.len() / 2;
    for epoch in [7, pick(rng, &[0, 8])] {
        let named = cluster.history_epoch(leader);
        cluster.deliver(leader, 0, Input::HistorySeen { epoch });
        for agreeing in [needed - 1, needed] {
            for (place, &node) in others.iter().enumerate() {
                let other = pick(rng, &[9, EPOCH_UNKNOWN, named]);
                let epoch = if place < agreeing { epoch } else { other };
                cluster.deliver(node, 0, Input::HistorySeen { epoch });
            }
            if agreeing < needed {
                let opened = Input::HistoryReady { epoch, through: 0 };
                cluster.deliver(
                    leader,
                    DECISION_MAX - 100,
                    Input::HistoryFailed { why: "".into() },
                );
                cluster.deliver(leader, DECISION_MAX - 100, opened);
            }
            cluster.run(DECISION_MAX);
            let (view, has_majority) = (cluster.machine(leader).cluster_view(), agreeing == needed);
            hold!(
                "S149",
                view.history_epoch == if has_majority && epoch != 0 { epoch } else { named }
                    && view.history_trouble.is_empty() == has_majority
                    && view.lacks_history == (epoch == 0 && !has_majority),
                "{agreeing} of {} followers have the leader's database {epoch}, and the log named \
                 {named}: {view:?}",
                others.len()
            );
        }
    }
    Ok(())
}

/// S149: a voter that is down keeps its last vote. The third voter always disagrees here.
pub(super) fn s149_absent_voter_keeps_its_last_vote(layout: &Layout, rng: &mut Rng) -> Verdict {
    // The database that the log names, and the leader's.
    let (named, epoch) = (7, 8);
    let vote = pick(rng, &[named, epoch]);
    let is_accepted = vote == epoch;
    let delays = layout.delays[..3].to_vec();
    let layout = Layout { delays, submit_every: Some(97), ..layout.clone() };
    let (mut cluster, leader) = start(&layout, 0, true)?;
    let others = cluster.others(leader);
    let (live, absent) = (others[0], others[1]);

    cluster.deliver(live, 0, Input::HistorySeen { epoch: named });
    cluster.deliver(absent, 0, Input::HistorySeen { epoch: vote });
    cluster.run(DECISION_MAX);
    cluster.freeze(absent, FOREVER);
    for epoch in [named, epoch] {
        cluster.deliver(leader, 0, Input::HistorySeen { epoch });
        cluster.deliver(leader, 0, Input::HistoryFailed { why: "".into() });
        cluster.deliver(leader, 0, Input::HistoryReady { epoch, through: 0 });
        cluster.run(DECISION_MAX);
    }
    let view = cluster.machine(leader).cluster_view();
    hold!(
        "S149",
        view.history_epoch == if is_accepted { epoch } else { named }
            && view.history_trouble.is_empty() == is_accepted,
        "the leader has database {epoch}, the log named {named}, and the absent voter reported \
         {vote}: {view:?}"
    );
    Ok(())
}
