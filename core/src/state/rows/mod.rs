//! The replicated rows and their encodings, which the digest hashes and snapshots store.

pub(super) mod appended;
pub(super) mod attempt_details;
pub(super) mod attempts;
pub(super) mod audit_log;
pub(crate) mod change_ages;
pub(super) mod claims;
pub(crate) mod codec;
pub(super) mod dedup;
pub(super) mod durable;
pub(super) mod extras;
pub(crate) mod grants;
pub(super) mod instances;
pub(super) mod key_rates;
pub(super) mod limits;
pub(super) mod meta;
pub(super) mod record;
pub(crate) mod run_conditions;
pub(super) mod schedules;
pub(super) mod settings;
pub(super) mod tags;
pub(super) mod token_map;
pub(super) mod troubles;
pub(super) mod waits;
