//! The files of a package, held in memory so that no owner, mode or time of the build machine
//! reaches an archive.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use tar::{Builder, EntryType, Header};

use super::{files_in, read};

struct Entry {
    /// `None` for a directory.
    content: Option<Vec<u8>>,
    mode: u32,
    /// Both the user id and the group id.
    owner: u64,
}

/// Files and directories by relative path. Parent directories are added automatically.
#[derive(Default)]
pub(super) struct Tree(BTreeMap<PathBuf, Entry>);

impl Tree {
    pub(super) fn file(&mut self, path: impl AsRef<Path>, content: impl Into<Vec<u8>>) {
        self.insert(path.as_ref(), Entry { content: Some(content.into()), mode: 0o644, owner: 0 });
    }

    pub(super) fn executable(&mut self, path: impl AsRef<Path>, content: Vec<u8>) {
        self.insert(path.as_ref(), Entry { content: Some(content), mode: 0o755, owner: 0 });
    }

    pub(super) fn directory(&mut self, path: &str, mode: u32, owner: u64) {
        self.insert(Path::new(path), Entry { content: None, mode, owner });
    }

    /// Adds a file, or a directory with everything in it except hidden files.
    pub(super) fn copy(&mut self, path: impl AsRef<Path>, source: impl AsRef<Path>) -> Result<()> {
        let (path, source) = (path.as_ref(), source.as_ref());
        if !source.is_dir() {
            self.file(path, read(source)?);
            return Ok(());
        }
        for child in files_in(source)? {
            let name = child.file_name().unwrap_or_default();
            if !name.as_encoded_bytes().starts_with(b".") {
                self.copy(path.join(name), &child)?;
            }
        }
        Ok(())
    }

    /// The path and content of each file, sorted by path.
    pub(super) fn files(&self) -> impl Iterator<Item = (&Path, &[u8])> {
        self.0.iter().filter_map(|(path, entry)| Some((path.as_path(), entry.content.as_deref()?)))
    }

    pub(super) fn write_tar(&self, archive: &Path, epoch: u64) -> Result<()> {
        let file = File::create(archive);
        let file = file.with_context(|| format!("cannot create {}", archive.display()))?;
        let mut builder = Builder::new(file);
        for (path, Entry { content, mode, owner }) in &self.0 {
            let data = content.as_deref().unwrap_or_default();
            let mut header = Header::new_gnu();
            let kind = if content.is_some() { EntryType::Regular } else { EntryType::Directory };
            header.set_entry_type(kind);
            header.set_size(data.len() as u64);
            header.set_mode(*mode);
            header.set_uid(*owner);
            header.set_gid(*owner);
            header.set_mtime(epoch);
            builder.append_data(&mut header, path, data)?;
        }
        Ok(builder.finish()?)
    }

    /// Writes the tree to a new directory. Every file belongs to the current user.
    pub(super) fn write_directory(&self, root: &Path) -> Result<()> {
        fs::create_dir(root)?;
        fs::set_permissions(root, Permissions::from_mode(0o755))?;
        for (path, Entry { content, mode, .. }) in &self.0 {
            let path = root.join(path);
            match content {
                Some(content) => fs::write(&path, content)?,
                None => fs::create_dir(&path)?,
            }
            fs::set_permissions(&path, Permissions::from_mode(*mode))?;
        }
        Ok(())
    }

    fn insert(&mut self, path: &Path, entry: Entry) {
        let path = path.strip_prefix("/").unwrap_or(path);
        for parent in path.ancestors().skip(1).filter(|parent| *parent != Path::new("")) {
            let directory = Entry { content: None, mode: 0o755, owner: 0 };
            self.0.entry(parent.to_owned()).or_insert(directory);
        }
        self.0.insert(path.to_owned(), entry);
    }
}
