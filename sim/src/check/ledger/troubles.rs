//! S46: `dtask troubles` lists exactly the failing types of one-off tasks, also as if days had
//! passed. `check/leader/troubles.rs` checks all other troubles.

use std::time::Duration;

use dtask_core::api::{RecentFailures, Reply, Trouble, TroubleKind};
use dtask_core::id::{ClusterId, NodeId};
use dtask_core::leader::{HistoryPacing, Leader, LeaderConfig};
use dtask_core::state::State;
use dtask_core::time::{Instant, Now, Timestamp};

use super::Ledger;
use crate::check::{Verdict, Violation, hold};

fn ask(state: &State, recent: &RecentFailures, wall: Timestamp) -> Reply {
    let config = LeaderConfig {
        cluster: ClusterId(1),
        node: NodeId(1),
        member: Default::default(),
        heartbeat: Duration::from_secs(1),
        inflight_bytes_max: 0,
        delivery_bytes_max: 0,
        outbox_bytes_max: 0,
        finished_kept: 0,
        history_pacing: HistoryPacing::DEFAULT,
    };
    let now = Now { mono: Instant::default(), wall };
    Leader::new(config, 1, now).troubles(now, state, recent)
}

impl Ledger {
    pub fn s46_failing_types_are_listed(&self, state: &State, recent: &RecentFailures) -> Verdict {
        let ahead = [5, 660, 86_390, 4 * 86_400][(self.index / 32 % 4) as usize];
        let now = self.at + Duration::from_secs(ahead);
        let Reply::Troubles { troubles, .. } = ask(state, recent, now) else {
            return Err(Violation::new("S46", "a request for troubles gets another reply"));
        };
        let failing = recent.failing(now, state);
        self.s46_failures_are_counted(now, &failing)?;
        let mut types: Vec<_> =
            failing.iter().map(|it| (it.since, it.failed + it.retrying)).collect();
        types.sort_by_key(|(since, _)| *since);
        let is_type =
            |it: &&Trouble| it.kind == TroubleKind::Failing && it.advice.contains("dtask errors");
        let listed = troubles.iter().filter(is_type).map(|it| (it.since, it.count));
        hold!("S46", listed.eq(types.clone()), "{types:?} fail, but the list is {troubles:?}");
        Ok(())
    }
}
