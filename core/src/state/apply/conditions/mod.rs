//! Optional task features: workflow steps, dependencies, deadlines and notifications (P17, P18).

pub(super) mod alarms;
mod defaults;
mod message;
mod notify;
mod skips;
mod steps;
mod upstreams;
