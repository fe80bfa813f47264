//! Dispatches each kind of [`Cleanup`] to the module that does the work.

use crate::sweep_backend::SweepBackend;
use crate::writer::Cleanup;

/// Does one slice of a cleanup, and returns whether more may be due.
pub(super) async fn clean(database: &mut impl SweepBackend, work: Cleanup) -> Result<bool, String> {
    match work {
        Cleanup::Erasures => super::erase::slice(database).await,
        Cleanup::UnusedSpace => Ok(false),
        Cleanup::AuditCopies => super::audit::copy_earlier(database).await,
        Cleanup::Audit { before } => super::audit::sweep(database, before).await,
    }
}
