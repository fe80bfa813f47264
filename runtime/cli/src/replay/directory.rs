//! Gives replay the live and kept files of a data directory, without locking or changing it.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use dtask_core::log::{DataFile, KEPT_DIRECTORY};
use dtask_explain::replay::{LogFiles, OpenFile, ReplayError};

/// A node's data directory.
pub(super) struct DataDirectory {
    /// The directory itself, then its kept log. A running node moves files only from the first to
    /// the second, so a search in this order misses none.
    folders: [PathBuf; 2],
}

impl DataDirectory {
    /// Accepts a node's directory, or that of `dtask dev`, whose first node it then reads.
    pub(super) fn open(path: &Path) -> Result<Self, ReplayError> {
        let is_dev = path.join("dev.json").is_file();
        let node = if is_dev { path.join("node1") } else { path.to_owned() };
        if node.is_file() {
            return Err(ReplayError::Io(format!(
                "{} is a file; give the --data directory of a node, or the --dir of `dtask dev`. A \
                 backup has no log to replay",
                node.display()
            )));
        }
        fs::read_dir(&node).map_err(|error| cannot_read(&node, &error))?;
        let directory = Self { folders: [node.clone(), node.join(KEPT_DIRECTORY)] };
        if directory.list()?.iter().any(|file| matches!(file, DataFile::Segment(_))) {
            return Ok(directory);
        }
        Err(ReplayError::Io(format!(
            "{} has no Raft log; give the --data directory of a node, or the --dir of `dtask dev`",
            node.display()
        )))
    }
}

impl LogFiles for DataDirectory {
    fn list(&self) -> Result<Vec<DataFile>, ReplayError> {
        let mut files = Vec::new();
        for folder in &self.folders {
            for entry in unless_missing(fs::read_dir(folder), folder)?.into_iter().flatten() {
                let name = entry.map_err(|error| cannot_read(folder, &error))?.file_name();
                files.extend(name.to_str().and_then(DataFile::parse));
            }
        }
        Ok(files)
    }

    fn open(&self, file: DataFile) -> Result<Option<Box<dyn OpenFile + '_>>, ReplayError> {
        for path in self.folders.iter().map(|folder| folder.join(file.name())) {
            if let Some(file) = unless_missing(File::open(&path), &path)? {
                return Ok(Some(Box::new(Opened { file, path })));
            }
        }
        Ok(None)
    }
}

struct Opened {
    file: File,
    path: PathBuf,
}

impl OpenFile for Opened {
    fn read(&mut self, max: u64, into: &mut Vec<u8>) -> Result<(), ReplayError> {
        let read = (&self.file).take(max).read_to_end(into);
        read.map(drop).map_err(|error| cannot_read(&self.path, &error))
    }
}

fn unless_missing<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>, ReplayError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(cannot_read(path, &error)),
    }
}

fn cannot_read(path: &Path, error: &io::Error) -> ReplayError {
    ReplayError::Io(format!("cannot read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_found_after_it_moves_and_is_absent_after_it_is_deleted() {
        let folder = tempfile::tempdir().expect("a directory");
        let (file, kept) = (DataFile::Segment(1), folder.path().join(KEPT_DIRECTORY));
        fs::write(folder.path().join(file.name()), "content").expect("it is writable");
        let directory = DataDirectory::open(folder.path()).expect("it has a segment");
        fs::create_dir(&kept).expect("it is writable");
        fs::rename(folder.path().join(file.name()), kept.join(file.name())).expect("it moves");
        let mut opened = LogFiles::open(&directory, file).expect("no error").expect("it is found");
        fs::remove_file(kept.join(file.name())).expect("it exists");
        let mut bytes = Vec::new();
        opened.read(100, &mut bytes).expect("it is still open");
        assert_eq!(bytes, b"content");
        assert!(LogFiles::open(&directory, file).expect("no error").is_none());
    }
}
