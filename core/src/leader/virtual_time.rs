//! Entry points for a host that drives a [`Leader`] without Raft and in virtual time, as a forecast
//! does. Such a host applies every proposal at once, so its leadership needs no confirmation.

use super::Leader;
use crate::effect::Effect;
use crate::frame::WorkerFrame;
use crate::id::{RecordRef, SessionId};
use crate::machine::Outbox;
use crate::state::State;
use crate::state::view::WaitCode;
use crate::time::{Now, Timestamp};

impl Leader {
    /// Handles a worker's frame without a ReadIndex round. Never call this on a Raft node (P7.3).
    pub fn on_confirmed_frame(
        &mut self,
        now: Now,
        session: SessionId,
        frame: WorkerFrame,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        if let Some(unconfirmed) = self.workers.on_frame(now, session, frame, state, out) {
            self.on_confirmed(now, unconfirmed, state, out);
        }
    }

    /// When the next timer or fire time is due, or the time alone may allow another start.
    pub fn next_wall_time(&self, state: &State) -> Option<Timestamp> {
        let dispatch = [self.dispatcher.next_start(), self.dispatcher.next_clearing()];
        dispatch.into_iter().flatten().chain(self.next_due(state)).min()
    }

    /// Why a run waits, or `None` if it is running or has finished.
    pub fn wait_code(&self, run: RecordRef, state: &State) -> Option<WaitCode> {
        state.wait_code(run).or_else(|| {
            let (queue, kind, needs) = state.names_of(state.ready_class_of(run)?)?;
            Some(self.wait_reason(queue, kind, needs).0)
        })
    }
}
