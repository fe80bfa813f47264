//! Prepares the data directory of `dtask dev`, and never touches one that it did not create.

use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use crate::serve::ServeError;

/// The marker file of a `dtask dev` directory. It records the number of nodes.
const MARKER: &str = "dev.json";

/// Creates the directory, or checks its number of nodes. Returns whether it is new.
pub(super) fn prepare(dir: &Path, nodes: u32, fresh: bool) -> Result<bool, ServeError> {
    let mark = dir.join(MARKER);
    let known = mark.exists();
    if fresh && known {
        fs::remove_dir_all(dir).map_err(|error| cannot("remove", dir, &error))?;
    } else if known {
        let stored = stored_nodes(&mark)?;
        if stored != nodes {
            return Err(ServeError::Option {
                option: "--nodes",
                detail: format!(
                    "{} contains a {stored}-node cluster, which cannot be resized to {nodes}; pass \
                     --nodes {stored}, use another --dir, or delete its data with --fresh",
                    dir.display()
                ),
            });
        }
        // Earlier releases left the history database in it readable. This fails for a directory
        // that another user owns, such as a container's volume, whose mode is that user's choice.
        let _unchanged = fs::set_permissions(dir, fs::Permissions::from_mode(0o700));
        return Ok(false);
    } else if dir.exists() && fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(ServeError::Option {
            option: "--dir",
            detail: format!(
                "{} contains files that `dtask dev` did not create; use an empty or new directory",
                dir.display()
            ),
        });
    }
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|error| cannot("create", dir, &error))?;
    let text = serde_json::json!({ "nodes": nodes }).to_string();
    fs::write(&mark, text).map_err(|error| cannot("write to", dir, &error))?;
    Ok(true)
}

fn stored_nodes(mark: &Path) -> Result<u32, ServeError> {
    let broken = |detail: String| {
        ServeError::Data(format!(
            "{}: {detail}; pass --fresh to delete the directory and start over",
            mark.display()
        ))
    };
    let text = fs::read_to_string(mark).map_err(|error| broken(error.to_string()))?;
    let value: serde_json::Value =
        serde_json::from_str(&text).map_err(|error| broken(error.to_string()))?;
    let nodes = value["nodes"].as_u64().and_then(|nodes| u32::try_from(nodes).ok());
    nodes.ok_or_else(|| broken("the number of nodes is missing or invalid".to_owned()))
}

fn cannot(what: &str, dir: &Path, error: &std::io::Error) -> ServeError {
    ServeError::Data(format!("cannot {what} {}: {error}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_keeps_its_number_of_nodes() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let dir = folder.path().join("data");
        assert!(prepare(&dir, 3, false).expect("a new directory"));
        assert!(!prepare(&dir, 3, false).expect("the same number"));
        let error = prepare(&dir, 1, false).expect_err("another number").to_string();
        assert!(error.contains("--nodes 3"), "{error}");
        assert!(prepare(&dir, 1, true).expect("thrown away"));
    }

    #[test]
    fn foreign_directory_is_left_alone() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        fs::write(folder.path().join("thesis.tex"), "years").expect("it is writable");
        for fresh in [false, true] {
            assert!(prepare(folder.path(), 1, fresh).is_err());
        }
        assert!(folder.path().join("thesis.tex").exists());
    }
}
