//! The owners of the replicated rows. Each keeps its part of the digest and its byte counts, and
//! gives a running snapshot the before-image of a row. Their fields are private to this module, so
//! a command cannot change a row in any other way.

mod appended;
mod attempts;
mod claims;
mod editor;
mod ids;
mod key_rates;
mod records;
mod small;
mod walk;

pub(super) use appended::AppendedRows;
pub(super) use attempts::Attempts;
pub(super) use claims::{Claims, KEY_CLAIM_COST};
pub(super) use ids::{IdIndex, IdLoader};
pub(super) use key_rates::KeyRates;
pub(super) use records::{RecordTotals, Records};
pub(super) use small::ClusterTables;
pub(super) use walk::{RunningSnapshot, SnapshotWalk};
