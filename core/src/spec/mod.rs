//! Task definitions: their types, validation and encoding, with cron schedules and time zones.
//!
//! Input is validated once, at the API boundary, by functions that name the offending field and
//! suggest a fix. Later code relies on these values being valid.

pub mod access;
pub mod calendars;
pub mod chat;
pub mod codec;
pub mod conditions;
mod conditions_draft;
pub mod cron;
pub mod defaults;
pub mod destination;
pub mod details;
pub mod draft;
pub mod durable;
pub mod error;
pub mod error_class;
mod excluded_date;
pub mod hooks;
pub mod keywords;
mod names;
pub mod outcome;
pub mod overlap;
pub mod qualify;
pub mod quotas;
pub mod rate;
mod reason;
pub mod role;
pub mod schedule;
pub mod secret;
pub mod settings;
mod strict_dedup;
mod tags;
pub mod task;
pub mod text;
pub mod trace;
pub mod typos;
#[cfg(feature = "node")]
pub(crate) mod work;
pub mod workflows;
pub mod zone;
mod zone_hints;

pub use conditions::{Conditions, NotifyEvent, WorkerRequirements};
pub use conditions_draft::ConditionsDraft;
pub use details::ScheduleDetails;
pub use draft::TaskDraft;
pub use error::{FieldError, InvalidReason};
pub use excluded_date::ExcludedDate;
pub use hooks::{Hooks, HooksDraft};
pub use outcome::{AttemptOutcome, StopReason};
pub use overlap::{Debounce, Overlap};
pub use quotas::{Quotas, QuotasDraft, QuotasUpdate};
pub use rate::Rate;
pub use reason::ReasonCode;
pub use settings::{ClusterSettings, NotifyTargets, SettingsDraft, SettingsUpdate};
pub use strict_dedup::StrictDedup;
pub use task::{
    Backoff, DstFold, DstGap, Misfire, NewTask, Profile, Recurrence, RecurrenceRule, RetryPolicy,
    Schedule, TaskMetadata,
};
pub use trace::TraceContext;
pub use workflows::upstream::{ArchivedUpstreams, OnFailure, UpstreamOutcome, UpstreamResult};
