//! Whom doors let in: callers make passes and take them back, and no door knows less than what its node
//! has told (S22).

use std::sync::Arc;

use dtask_core::ask::{Reply, Request};
use dtask_core::pass::{Asker, Pass, Role};
use dtask_core::time::Timestamp;

use super::World;
use super::changes::Editors;
use super::trace::Probe;
use super::worker::{KINDS, QUEUES};
use crate::check::{Verdict, hold};

/// Few names, so that they meet again.
const NAMES: [&str; 3] = ["ci", "office", "worker-7"];

impl Editors {
    /// In whose name something is asked for: mostly nobody's, sometimes that of one of the last who got a
    /// pass, which may be taken back or was never made.
    pub(super) fn draw_caller(&mut self) -> Option<Arc<Asker>> {
        let newest = self.holders.len().saturating_sub(4);
        let among = &self.holders[newest..];
        if among.is_empty() || !self.passes.chance(1, 3) {
            return None;
        }
        if self.passes.chance(1, 8) {
            return Some(Arc::new(Asker { name: Box::default(), hash: None }));
        }
        among.get(self.passes.below(among.len() as u64) as usize).cloned()
    }
}

impl World {
    /// A new pass, or the end of one. Each has a token of its own.
    pub(super) fn draw_pass(&mut self) -> Request {
        let rng = &mut self.editors.passes;
        let name: Box<str> = NAMES[rng.below(3) as usize].into();
        let role = Role::ALL[rng.below(Role::ALL.len() as u64) as usize];
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&rng.next_u64().to_le_bytes());
        let made_at = Timestamp::default();
        let mut some = |words: &[&str]| -> Vec<Box<str>> {
            let confined = rng.chance(1, 3) && role != Role::Admin;
            words.iter().filter(|_| confined && rng.chance(1, 2)).map(|&word| word.into()).collect()
        };
        let (kinds, queues) = (some(&KINDS), some(&QUEUES));
        let pass = Pass { hash, role, kinds, queues, inside: false, made_at, until: None };
        let pass = rng.chance(1, 2).then(|| Box::new(pass));
        if pass.is_some() {
            let holder = Asker { name: Box::clone(&name), hash: Some(hash) };
            self.editors.holders.push(Arc::new(holder));
        }
        Request::Pass { name, pass }
    }

    /// S22: who asks for a pass, or for its end, hears that it is done once the door knows.
    pub(super) fn s22_a_door_knows_before_its_caller(
        &mut self,
        who: usize,
        request: &Request,
        reply: &Reply,
    ) -> Verdict {
        let (Request::Pass { name, pass }, Reply::Applied { .. }) = (request, reply) else {
            return Ok(());
        };
        let host = &self.nodes[who];
        let Some(driver) = &host.driver else { return Ok(()) };
        let wanted = pass.as_ref().map(|pass| pass.hash);
        let hash = |passes: &dtask_core::pass::Passes| passes.get(name).map(|pass| pass.hash);
        // Others may change it in the same turn, before and after: then its end is looked at.
        let passes = driver.machine().state().passes();
        let agreed = hash(passes) == wanted && host.passes_told < 2;
        let knows = hash(&host.door) == wanted;
        hold!("S22", knows || !agreed, "node {} has told of {name}, and not its door", who + 1);
        if pass.is_none() {
            self.probes.hit(Probe::PassEnded);
        }
        Ok(())
    }

    /// S22: after each turn a door lets in whom the node's state names.
    pub(super) fn s22_a_door_is_up_to_date(&self, who: usize) -> Verdict {
        let host = &self.nodes[who];
        let Some(driver) = &host.driver else { return Ok(()) };
        let agreed = driver.machine().state().passes();
        hold!(
            "S22",
            *agreed == host.door,
            "the door of node {} lets in {:?}, agreed are {:?}",
            who + 1,
            host.door.keys(),
            agreed.keys()
        );
        Ok(())
    }
}
