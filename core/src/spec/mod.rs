//! Task definitions: their types, validation and encoding, with cron schedules and time zones.
//!
//! Input is validated once, at the API boundary, by functions that name the offending field and
//! suggest a fix. Later code relies on these values being valid.

pub mod codec;
pub mod conditions;
pub mod cron;
pub mod debounce;
pub mod defaults;
pub mod details;
pub mod draft;
pub mod error;
pub mod home;
mod names;
pub mod outcome;
pub mod rate;
pub mod schedule;
pub mod secret;
pub mod settings;
pub mod steps;
mod tags;
pub mod task;
pub mod text;
pub mod trace;
pub mod typos;
pub mod upstream;
pub mod words;
pub mod zone;
mod zone_hints;

pub use conditions::{Conditions, ConditionsDraft, Event, Needs};
pub use debounce::{Debounce, Overlap};
pub use details::{Day, Details};
pub use draft::Draft;
pub use error::{FieldError, InvalidReason};
pub use outcome::{AttemptOutcome, StopWhy};
pub use rate::Rate;
pub use settings::{Settings, SettingsDraft, SettingsUpdate, Targets};
pub use task::{
    About, Backoff, DstFold, DstGap, Misfire, NewTask, Profile, Recurrence, Retry, Rule, Schedule,
};
pub use trace::Trace;
pub use upstream::{Fate, Handed, OnFailure, Recalled};
