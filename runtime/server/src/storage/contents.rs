//! Reads a data directory. Files of release a33e213 are converted in memory, and are replaced on
//! disk only when a node starts: commands that only read a directory leave it unchanged.

use std::fs;
use std::io::Read as _;
use std::path::Path;

use dtask_core::log::{
    DataFile, ExpectedOwner, LegacyLog, RecoverError, RecoveredLog, conversion, recover,
};
use dtask_core::state::State;
use dtask_core::state::snapshot::legacy;

use super::directory::{Directory, DiskError};
use super::error::OpenError;
use super::options::RaftLogOptions;

/// The log of a data directory. `recovered.snapshot` is empty unless the snapshot file is still
/// that of a33e213, in which case it holds the converted snapshot.
pub(super) enum Contents {
    Current(RecoveredLog),
    Legacy(LegacyLog),
}

impl Contents {
    /// Reads the directory. Returns `None` if it has no log.
    pub(super) fn read(
        directory: &Directory,
        path: &Path,
        options: &RaftLogOptions,
    ) -> Result<Option<Self>, OpenError> {
        let (segments, others) = directory.read()?;
        let owner = ExpectedOwner {
            group: options.group,
            node: options.node,
            others: options.others.clone(),
        };
        let contents = match recover(&owner, &segments, &others) {
            Err(RecoverError::Version { version: LegacyLog::VERSION, .. }) => {
                LegacyLog::recover(&owner, &segments, &others, State::convert_legacy_entry)
                    .map(|log| log.map(Self::Legacy))
            }
            recovery => recovery.map(|recovery| recovery.map(Self::Current)),
        };
        drop(segments);
        let mut contents =
            contents.map_err(|reason| OpenError::Log { path: path.to_owned(), reason })?;
        if let Some(Self::Current(recovery) | Self::Legacy(LegacyLog { recovery })) = &mut contents
            && let Some(meta) = &recovery.recovered.meta
        {
            let file = directory.path_of(DataFile::Snapshot(meta.index));
            let old = read_if_legacy(&file).map_err(|e| DiskError::new("cannot read", &file, e))?;
            if let Some(old) = old {
                recovery.recovered.snapshot = legacy::convert(&old)
                    .map_err(|reason| OpenError::LegacySnapshot { path: file, reason })?;
            }
        }
        Ok(contents)
    }

    /// Returns the contents for reading only.
    pub(super) fn into_found(self) -> RecoveredLog {
        let (Self::Current(recovery) | Self::Legacy(LegacyLog { recovery })) = self;
        recovery
    }

    /// Replaces the files that still have the old format, and returns a log that can be continued.
    pub(super) fn convert(
        self,
        directory: &mut Directory,
        path: &Path,
        options: &RaftLogOptions,
    ) -> Result<RecoveredLog, OpenError> {
        let (log, recovered) = match &self {
            Self::Current(found) if found.recovered.snapshot.is_empty() => {
                return Ok(self.into_found());
            }
            Self::Current(found) => (None, &found.recovered),
            Self::Legacy(log) => (Some(log), &log.recovery.recovered),
        };
        let snapshot = recovered.meta.as_ref().filter(|_| !recovered.snapshot.is_empty());
        let snapshot = snapshot.map(|meta| (meta.index, &*recovered.snapshot));
        directory.perform(conversion(log, snapshot))?;
        tracing::warn!(
            directory = %path.display(),
            snapshot_index = recovered.meta.as_ref().map_or(0, |meta| meta.index),
            entries = recovered.entries.len(),
            "converted the data directory from log format 1 (release a33e213) to format 2; \
             do not start a33e213 on any node of this cluster again"
        );
        drop(self);
        match Self::read(directory, path, options)? {
            Some(Self::Current(found)) => Ok(found),
            Some(Self::Legacy(_)) | None => Err(OpenError::Disk(format!(
                "{}: the converted log is missing after it was written",
                path.display()
            ))),
        }
    }
}

/// Returns whether the log in `path` still has the format of a33e213. It reads only the start of
/// the newest segment. A directory that cannot be read counts as current: opening it reports why.
pub fn is_legacy(path: &Path) -> bool {
    let files = fs::read_dir(path).into_iter().flatten().flatten();
    let files = files.filter_map(|file| DataFile::parse(file.file_name().to_str()?));
    let newest = files.filter(|file| matches!(file, DataFile::Segment(_))).max();
    let mut start = [0; LegacyLog::SIGNATURE.len()];
    let read = |file: DataFile| fs::File::open(path.join(file.name()))?.read_exact(&mut start);
    newest.map(read).is_some_and(|read| read.is_ok()) && start == LegacyLog::SIGNATURE
}

/// Returns the bytes of a snapshot file if a33e213 wrote it.
fn read_if_legacy(file: &Path) -> std::io::Result<Option<Vec<u8>>> {
    let mut start = Vec::new();
    fs::File::open(file)?.take(legacy::SIGNATURE_BYTES as u64).read_to_end(&mut start)?;
    legacy::is_legacy(&start).then(|| fs::read(file)).transpose()
}
