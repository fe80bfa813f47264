//! Passes a node's turn to the checker of its leaderships, and checks that the budget for clients'
//! work limits the log and never stalls it (L21).

use dtask_core::effect::Effect;
use dtask_core::leader::requests::backlog::Budget;
use dtask_core::leader::requests::cost::command_cost;
use dtask_core::state::Command;
use dtask_core::state::command::entry::EntryRef;

use super::World;
use crate::check::leader::Turn;
use crate::check::{Verdict, hold};

impl World {
    /// Checks a turn whose entries the committed log has already followed.
    pub(super) fn check_leader(&mut self, who: usize, effects: &[Effect]) -> Verdict {
        let is_degraded = self.may_seem_diverged();
        let host = &mut self.nodes[who];
        let Some(driver) = &mut host.driver else { return Ok(()) };
        let turn = Turn {
            now: host.clock.now(self.at),
            effects,
            ledger: self.chain.ledger(),
            is_current: driver.machine().state().applied_index() == self.chain.len(),
            is_degraded,
            delivery_bytes_max: self.config.handout_bytes,
            backlog_limit: self.config.history.backlog_limit(),
        };
        host.leader.check_turn(driver, &turn)?;
        if driver.machine().waits_for_budget() {
            self.service.on_overload(self.at, who);
        }
        self.l21_budget_limits_without_stalling(who)
    }

    fn l21_budget_limits_without_stalling(&self, who: usize) -> Verdict {
        let host = &self.nodes[who];
        let Some(node) = host.driver.as_ref().map(|driver| driver.machine()) else { return Ok(()) };
        // A leader with a backlog has applied all entries of earlier terms.
        if !node.waits_for_budget() || self.may_have_diverged(who) {
            return Ok(());
        }
        hold!(
            "L21",
            host.written.term(host.applied + 1).is_some(),
            "node {} holds requests back although its whole log is applied",
            who + 1
        );
        let entries =
            host.written.after(host.applied).filter_map(|data| EntryRef::parse(data).ok());
        let commands = entries.flat_map(|entry| entry.commands());
        let creates = commands.filter(|it| matches!(it, Ok(Command::Create(_)))).count() as u64;
        let budget = Budget::new(self.config.inflight_bytes);
        hold!(
            "L21",
            creates * command_cost(0) <= budget.full + 2 * budget.quantum,
            "node {} has {creates} new tasks in flight, with {budget:?}",
            who + 1
        );
        Ok(())
    }
}
