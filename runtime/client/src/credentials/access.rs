//! Access files: where a cluster is, whom to believe there, and the token that opens it; all that a caller
//! or a worker needs, in one secret file.

use std::path::Path;

use serde::{Deserialize, Serialize};

/// What an access file holds.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Access {
    /// gRPC `host:port` of the nodes.
    pub servers: Vec<String>,
    /// What is said to a node, and to nobody else.
    pub token: String,
    /// Certificates as PEM: a node is one if one of these says so.
    pub authority: String,
}

impl Access {
    /// # Errors
    /// In words: the file cannot be read, or is none.
    pub fn read(path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path);
        let text = text.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        Self::of(path, &text)
    }

    /// What the file at `path` was found to hold.
    ///
    /// # Errors
    /// In words: it is none.
    pub fn of(path: &Path, text: &str) -> Result<Self, String> {
        toml::from_str(text).map_err(|error| {
            let why = error.message();
            format!(
                "{} is not a valid access file: {why}; create one with `dtask token create`",
                path.display()
            )
        })
    }
}
