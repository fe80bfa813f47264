//! Notifications about runs, schedules and the cluster (P17.7).
//!
//! A notification is an `http` task in the queue `notify` that posts a JSON body to a URL. The URL
//! is the task's own, or a *default* one from the cluster's settings.
//!
//! **Storage.** Besides those tasks, this feature stores only what prevents repeats, all of it in
//! `state/rows`: `late_notified` for a run, `Notified` for a schedule, the reported troubles, and
//! in `SettingsRow` the reported faults and the window of the limit on default notifications.
//!
//! **Calls from the kernel and other features.** It adds no queries to `State`.
//!
//! | When | Function | Events |
//! |---|---|---|
//! | A run finishes | `run_finished` | `failure`, `recovered` |
//! | A run's alarm is set | `has_default_late`, `default_late_after` | |
//! | A run's alarm is due | `notify` | `late` |
//! | A schedule fires | `classify_skip`, `notify_of_skip` | `missed`, `overlap` |
//! | A calendar holds a fire time | `notify_of_hold` | `late` |
//! | The leader reports a fault | `set_fault` | `node_fault`, `node_recovered` |
//! | The leader reports a trouble | `set_trouble` | `trouble_began`, `trouble_ended` |
//! | A log entry is applied | `close_notify_window` | `suppressed` |
//! | A hook or a compensation is created | `inherit_notify` | |
//!
//! **Hooks and compensations** have rules of their own, in `follow_ups.rs`. `state/hooks.rs` lists
//! the cases in which a hook's failure is not reported.
//!
//! **Invariants.**
//!
//! - The log entry that causes an event creates its notification, so a change of leader neither
//!   loses nor repeats it (S40). A streak of failures or skips notifies only at its start.
//! - A default notification about a run is either created or counted as suppressed (S48).
//! - The reports of a fault or a trouble alternate between its start and its end (S48, S116).
//! - A notification never causes another one: it has no URL, and the defaults do not apply to it.
//! - The payloads are replicated state, so their wording (`message.rs`) must not change.
//!
//! **Other layers.** `spec/conditions.rs` has the events and a task's URLs. `leader/troubles` finds
//! the troubles.
//!
//! **Example.** The schedule `backup` has its own URLs for `failure` and `recovered`.
//!
//! ```text
//! run 8, serial 90, fails      the task backup~failure.90 is created
//! run 9, serial 95, fails      nothing, because the streak continues
//! run 10, serial 97, succeeds  the task backup~recovered.97 is created
//! ```
//!
//! The tests are in `leader/troubles/tests`. The simulator's model is in `sim/src/check/ledger`:
//! `alerts.rs`, `derived.rs` and, for hooks and compensations, `escalations.rs`.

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
pub(super) use self::skips::{classify_skip, notify_of_hold, notify_of_skip};
