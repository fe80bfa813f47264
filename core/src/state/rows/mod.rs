//! The replicated rows and their encodings, which the digest hashes and snapshots store.

pub(super) mod acts;
pub(super) mod attempts;
pub(super) mod by_token;
pub(crate) mod codec;
pub(crate) mod course;
pub(super) mod ended;
pub(super) mod extras;
pub(super) mod instances;
pub(super) mod limits;
pub(super) mod meta;
pub(crate) mod passes;
pub(super) mod record;
pub(super) mod schedules;
pub(super) mod settings;
pub(super) mod tags;
