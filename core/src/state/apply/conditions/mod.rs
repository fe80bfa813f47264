//! Optional task features: workflow steps, dependencies, deadlines and notifications (P17, P18).

mod after;
pub(super) mod alarms;
mod defaults;
mod message;
mod notify;
mod skips;
mod steps;
