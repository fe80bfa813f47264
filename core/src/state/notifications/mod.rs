//! Notifications about runs, schedules and the cluster (P17.7).

mod defaults;
mod follow_ups;
mod message;
mod notify;
mod skips;
mod task;

pub(super) use self::defaults::{
    close_notify_window, default_late_after, has_default_late, set_fault, set_trouble,
};
pub(super) use self::follow_ups::inherit_notify;
pub(super) use self::notify::{notify, run_finished};
pub(super) use self::skips::{classify_skip, notify_of_skip};
