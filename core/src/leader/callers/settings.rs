//! Turns an update of the cluster's settings into a command.

use alloc::boxed::Box;

use super::replies::require_level;
use crate::ask::Reply;
use crate::effect::Effect;
use crate::id::Ticket;
use crate::leader::Leader;
use crate::leader::draft::Origin;
use crate::machine::Outbox;
use crate::member::SECOND;
use crate::spec::SettingsUpdate;
use crate::state::{Command, State};
use crate::time::Timestamp;

impl Leader {
    pub(super) fn plan_settings(
        &mut self,
        at: Timestamp,
        ticket: Ticket,
        update: Box<SettingsUpdate>,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        match require_level("changing the cluster's settings", SECOND, state) {
            Ok(()) => self.push(at, &Command::Settings(update), Origin::Settings { ticket }),
            Err(why) => out.push(Effect::Answer { ticket, reply: Reply::Rejected(why) }),
        }
    }
}
