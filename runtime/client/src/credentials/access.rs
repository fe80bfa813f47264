//! Access files: secret TOML files with which clients and workers connect to a secured cluster.

use std::path::Path;

use serde::{Deserialize, Serialize};

/// The content of an access file.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AccessFile {
    /// The gRPC addresses (`host:port`) of the nodes.
    pub servers: Vec<String>,
    /// The access token, which is sent only to a node whose certificate has been verified.
    pub token: String,
    /// The CA certificates that sign the nodes' certificates, as PEM.
    pub authority: String,
}

impl AccessFile {
    pub fn read(path: &Path) -> Result<Self, String> {
        let text = crate::text::read(path);
        let text = text.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        Self::parse(path, &text)
    }

    /// Parses `text`. `path` is used only in the error message.
    pub fn parse(path: &Path, text: &str) -> Result<Self, String> {
        toml::from_str(text).map_err(|error| {
            let why = error.message();
            format!(
                "{} is not a valid access file: {why}; create one with `dtask token create`",
                path.display()
            )
        })
    }
}
