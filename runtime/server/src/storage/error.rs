//! The errors from opening or restoring a data directory.

use std::path::PathBuf;

use dtask_core::log::RecoverError;
use dtask_core::state::snapshot::SnapshotError;

use super::directory::DiskError;

/// Why a data directory cannot be opened. Each message is one line and says what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the data directory {} is in use by another DTask process; stop that process, or pass \
             another directory to --data", .0.display())]
    InUse(PathBuf),
    #[error("{} already contains a node's data; use an empty directory", .0.display())]
    NotEmpty(PathBuf),
    #[error("a restore into {} was interrupted; run `dtask cluster restore` again. If `dtask \
             cluster recover` was interrupted, restore the backup before-recovery.dtask that it \
             left in that directory", .0.display())]
    HalfRestored(PathBuf),
    /// The disk failed or is full.
    #[error("{0}")]
    Disk(String),
    #[error(
        "{0}; make the user that runs this process the owner of the directory, or pass another \
         directory to --data"
    )]
    Denied(String),
    /// The log is damaged, or belongs to another node.
    #[error("{}: {reason}", path.display())]
    Log { path: PathBuf, reason: RecoverError },
    #[error("cannot convert {}, a snapshot of release a33e213 (0.1.0): {reason}. The file is damaged \
         and was not changed. Upgrade the other nodes first, then replace this one \
         (docs/operations/membership.md)", path.display())]
    LegacySnapshot { path: PathBuf, reason: SnapshotError },
}

impl From<DiskError> for OpenError {
    fn from(error: DiskError) -> Self {
        if error.is_denied() {
            Self::Denied(error.to_string())
        } else {
            Self::Disk(error.to_string())
        }
    }
}
