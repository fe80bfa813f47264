//! Optional task features: workflow steps, dependencies, deadlines, hooks and notifications
//! (P17, P18).

pub(super) mod alarms;
mod defaults;
mod hooks;
mod message;
mod notify;
mod skips;
mod steps;
mod upstreams;
