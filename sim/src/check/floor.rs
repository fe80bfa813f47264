//! S133: below the level floor, a node serves nobody, and a leader only raises the level (P15.4).

use dtask_core::api::{Rejection, Reply};
use dtask_core::consensus::{LogEntry, RaftRole};
use dtask_core::effect::Effect;
use dtask_core::frame::LeaderFrame;
use dtask_core::member::LEVEL_FLOOR;
use dtask_core::node::Node;
use dtask_core::state::Command;
use dtask_core::state::command::entry::EntryRef;

use super::{Verdict, Violation, hold};

/// Checks the effects of a turn (event-loop iteration), if `node` ends it below the floor.
pub fn s133_nothing_is_served_below_the_floor(node: &Node, effects: &[Effect]) -> Verdict {
    let (level, raft) = (node.state().level(), node.consensus());
    if level >= LEVEL_FLOOR {
        return Ok(());
    }
    hold!("S133", !node.is_leading(), "a leader serves at level {level}");
    for effect in effects {
        let serves = match effect {
            Effect::Reply { reply: Reply::Cluster(view), .. } => view.leader.is_some(),
            // P13.5: a founder may hold the vote that the cluster needs for its first election.
            Effect::Reply { reply: Reply::Joined(_), .. } => false,
            Effect::Reply { reply, .. } => *reply != Reply::Rejected(Rejection::NoLeader),
            Effect::ToWorker { frame, .. } => *frame != LeaderFrame::NotLeader { leader: None },
            Effect::OpenHistory { .. } | Effect::StoreHistory(_) | Effect::SendBackup { .. } => {
                true
            }
            _ => false,
        };
        hold!("S133", !serves, "a node at level {level} emits {effect:?}");
        if let (Effect::Persist(persist), RaftRole::Leader) = (effect, raft.role()) {
            let mut own = persist.entries.iter().filter(|entry| entry.term == raft.term());
            own.try_for_each(|entry| check_proposal(node, entry))?;
        }
    }
    Ok(())
}

fn check_proposal(node: &Node, entry: &LogEntry) -> Verdict {
    let (state, index) = (node.state(), entry.index);
    hold!("S133", !entry.conf_change, "entry {index} changes the members below the floor");
    if entry.data.is_empty() {
        return Ok(());
    }
    let undecodable = |error| Violation::new("S65", format!("entry {index}: {error}"));
    let entry = EntryRef::parse(&entry.data).map_err(undecodable)?;
    let (from, to) = (state.at(), entry.at());
    hold!("S133", from == to, "entry {index} moves time from {from} to {to} below the floor");
    let voters = || node.consensus().members().voters();
    let levels = voters().filter_map(|id| Some(state.member(id)?.levels));
    let (ready, all) = (levels.filter(|it| it.max >= LEVEL_FLOOR).count(), voters().count());
    for command in entry.commands() {
        match command.map_err(undecodable)? {
            Command::SetAddresses { .. } => {}
            Command::RaiseLevel(_) => {
                hold!("S133", 2 * ready > all, "entry {index} raises for {ready} of {all} voters");
            }
            other => {
                return Err(Violation::new(
                    "S133",
                    format!("{other:?} is proposed below the floor"),
                ));
            }
        }
    }
    Ok(())
}
