//! Optional task features: workflow steps, dependencies, deadlines, hooks, notifications and
//! journals (P17, P18, P19).

pub(super) mod alarms;
mod children;
mod defaults;
mod ending;
mod failed_compensations;
mod hooks;
mod journal;
mod message;
mod notify;
mod skips;
mod steps;
mod upstreams;
