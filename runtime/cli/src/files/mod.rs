//! Task files: reading them, writing them and comparing them with the cluster's tasks. Only this
//! module and [`input`] access the file system.

pub(crate) mod calendar;
pub(super) mod declared;
pub(super) mod diff;
pub(super) mod document;
pub(crate) mod input;
mod json;
mod location;
pub(crate) mod queue;
pub(super) mod read;
mod round_trip;
mod tree;
pub(super) mod write;
mod yaml;

use std::path::Path;
use std::sync::LazyLock;

use dtask_proto::fields;

use crate::failure::Failure;

/// The size limit of a task file. It leaves room for an export of about 300,000 typical schedules.
pub(super) const MAX_BYTES: usize = 64 << 20;

/// The extensions of the files that are read from a directory.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// The fields of a task's definition, in the order used in files and diffs: identity, schedule,
/// then the rest.
static FIELDS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let first = "id name owner tags cron_expr timezone dst_gap dst_fold every every_from starts_at \
                 ends_at except calendars on_closed business_day at jitter misfire catch_up \
                 overlap postpone_max max_runs pause_after_failures";
    let mut all: Vec<_> = fields::FIELDS.iter().map(|field| field.name).collect();
    all.retain(|name| fields::is_definition(name));
    all.sort_by_key(|name| first.split(' ').position(|it| it == *name).unwrap_or(usize::MAX));
    all
});

/// The text of a task file, with its name for error messages.
#[derive(Debug)]
pub(super) struct SourceFile {
    pub name: String,
    pub text: String,
}

/// Reads files, directories (recursively) and standard input for `-`. A directory without task
/// files is an error unless `allow_empty` is set.
pub(super) fn read_sources(
    paths: &[impl AsRef<Path>],
    allow_empty: bool,
) -> Result<Vec<SourceFile>, Failure> {
    let mut found = Vec::new();
    for path in paths.iter().map(AsRef::as_ref) {
        if !path.is_dir() {
            found.push(read_source(path)?);
            continue;
        }
        let before = found.len();
        read_directory(path, &path.canonicalize().unwrap_or_default(), &mut found)?;
        if found.len() == before && !allow_empty {
            let wrong = format!("{}: the directory contains no task files", path.display());
            return Err(
                Failure::usage(wrong).hint("task file names must end in .yaml, .yml or .json")
            );
        }
    }
    Ok(found)
}

/// Decodes the content of a file.
pub(crate) fn source(name: &str, bytes: &[u8]) -> Result<SourceFile, String> {
    let text = input::decode(bytes).map_err(|error| format!("{name}: {error}"))?;
    Ok(SourceFile { name: name.to_owned(), text })
}

/// Reads a text file, or standard input for `-`.
pub(super) fn read_source(path: &Path) -> Result<SourceFile, Failure> {
    let text = input::read_text_up_to(path, MAX_BYTES).map_err(Failure::usage)?;
    Ok(SourceFile { name: input::name_of(path), text })
}

/// Reads the task files under a directory in name order, skipping hidden entries. A link to a
/// directory is an error: following it could loop, and skipping it would make tasks look deleted.
fn read_directory(path: &Path, root: &Path, found: &mut Vec<SourceFile>) -> Result<(), Failure> {
    let unreadable = |error| Failure::usage(format!("cannot read {}: {error}", path.display()));
    let entries = std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut entries = entries.map_err(unreadable)?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        let kind = entry.file_type().map_err(unreadable)?;
        if kind.is_symlink() && path.is_dir() {
            let wrong =
                format!("{}: symbolic links to directories are not followed", path.display());
            let hint = "remove the link and pass its target directory to -f as well";
            return Err(Failure::usage(wrong).hint(hint));
        }
        if kind.is_dir() {
            read_directory(&path, root, found)?;
        } else if path.extension().is_some_and(|end| EXTENSIONS.iter().any(|one| end == *one)) {
            // Someone who can push a branch must not be able to make a CI job read its own secrets.
            if kind.is_symlink() && path.canonicalize().is_ok_and(|to| !is_within(&to, root)) {
                let wrong = format!(
                    "{}: symbolic links to hidden files or files outside the directory are not \
                     followed",
                    path.display()
                );
                return Err(
                    Failure::usage(wrong).hint("remove the link and pass its target to -f as well")
                );
            }
            found.push(read_source(&path)?);
        }
    }
    Ok(())
}

/// Whether `file` is inside `folder` and not hidden. Names that start with `..` are allowed,
/// because Kubernetes mounts files through `..data`.
fn is_within(file: &Path, folder: &Path) -> bool {
    let is_hidden = |name: &[u8]| name.starts_with(b".") && !name.starts_with(b"..");
    file.strip_prefix(folder)
        .is_ok_and(|rest| !rest.iter().any(|it| is_hidden(it.as_encoded_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_read_in_name_order() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let within = |name: &str| folder.path().join(name);
        std::fs::create_dir_all(within("mail/.git")).expect("it is made");
        for name in ["z.yml", "a.json", "mail/b.yaml", "mail/.git/c.yaml", "notes.txt"] {
            std::fs::write(within(name), name).expect("it is written");
        }
        let found = read_sources(&[folder.path()], false).expect("they are there");
        let texts: Vec<_> = found.iter().map(|source| &*source.text).collect();
        assert_eq!(texts, ["a.json", "mail/b.yaml", "z.yml"]);
        let none = read_sources(&[within("mail/.git/none")], false).expect_err("it is not there");
        assert!(none.message.contains("cannot read"), "{none}");
        std::fs::create_dir(within("empty")).expect("it is made");
        assert!(read_sources(&[within("empty")], true).is_ok_and(|found| found.is_empty()));
        let empty = read_sources(&[within("empty")], false).expect_err("nothing is in it");
        assert!(empty.message.contains("no task files"), "{empty}");
        std::os::unix::fs::symlink("../z.yml", within("mail/z.yml")).expect("it is linked");
        assert!(
            read_sources(&[within("mail")], false)
                .is_err_and(|it| it.message.contains("outside the"))
        );
        assert_eq!(read_sources(&[folder.path()], false).expect("it stays within").len(), 4);
        std::fs::remove_file(within("mail/z.yml")).expect("it is removed");
        std::os::unix::fs::symlink("mail", within("linked")).expect("it is linked");
        let linked = read_sources(&[folder.path()], false).expect_err("its tasks would be missing");
        assert!(linked.message.contains("linked: symbolic links to directories"), "{linked}");
        assert_eq!(read_sources(&[within("linked")], false).expect("it is named").len(), 1);
    }

    #[test]
    fn task_file_may_have_a_byte_order_mark_but_not_exceed_the_limit() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), "\u{feff}id: bom\r\ntype: x\r\n").expect("it is written");
        let tasks = read_sources(&[file.path()], false).and_then(|it| read::tasks(&it));
        assert_eq!(tasks.expect("one task")[0].id, "bom");
        file.as_file().set_len(300_000_000).expect("a sparse file");
        let failure = read_source(file.path()).expect_err("it is too large");
        assert!(failure.message.contains("limit of 64 MiB"), "{failure}");
    }
}
