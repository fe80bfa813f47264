//! Notifications about runs, schedules and the cluster (P17.7).

mod defaults;
mod message;
mod notify;
mod skips;
