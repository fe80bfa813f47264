//! Lets a test host follow each dispatch decision. The simulator compares them with those of a
//! planner that has no indexes. A production host sets no observer.

use alloc::boxed::Box;
use core::fmt::Debug;

use super::Pairing;
use crate::id::InstanceId;
use crate::leader::Leader;
use crate::leader::workers::sessions::Sessions;
use crate::state::{ClassId, State};
use crate::time::{Instant, Timestamp};

/// Receives the dispatch decisions of one leadership, in order. It cannot change them.
pub trait DispatchObserver: Debug + Send {
    fn observe(&mut self, event: DispatchEvent<'_>);
}

/// One step of a plan.
#[derive(Clone, Copy, Debug)]
pub enum DispatchEvent<'a> {
    /// A plan begins. The slots for runs whose timers are due are withheld.
    Began { now: Instant, at: Timestamp, state: &'a State, sessions: &'a Sessions },
    /// Ready runs were paired with slots.
    Paired {
        state: &'a State,
        sessions: &'a Sessions,
        pairings: &'a [Pairing],
        /// The classes of the workflows and broadcasts that can begin, in any order.
        beginning: &'a [ClassId],
        /// When a rate limit next lets a ready run start.
        next_start: Option<Timestamp>,
    },
    /// The slots that ready runs may need are withheld from new runs.
    WithheldForReady { at: Timestamp, state: &'a State },
    /// All slots are withheld from new runs.
    WithheldAll,
    /// A run that the next command creates got a slot of `instance`, or none.
    Reserved { queue: &'a str, kind: &'a str, instance: Option<InstanceId> },
}

impl Leader {
    /// Sets the observer of this leadership, unless it has one.
    pub(crate) fn observe_dispatch(&mut self, new: impl FnOnce() -> Box<dyn DispatchObserver>) {
        self.dispatcher.observer.get_or_insert_with(new);
    }
}
