//! Determines the nodes, credentials and namespace of a client or worker.

use std::path::PathBuf;

use dtask_client::ClientConfig;
use dtask_client::credentials::access::AccessFile;

use crate::environment;
use crate::error::Error;

/// The address at which `dtask dev` listens.
const DEFAULT_SERVER: &str = "127.0.0.1:7100";

/// The connection settings that were made in code. The others come from the environment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Target {
    pub(crate) servers: Vec<String>,
    pub(crate) access_file: Option<PathBuf>,
    pub(crate) namespace: Option<String>,
}

impl Target {
    /// Returns the addresses of the nodes, and the configuration for connecting to them.
    pub(crate) fn resolve(self) -> Result<(Vec<String>, ClientConfig), Error> {
        let namespace = self.namespace.or_else(|| environment::text("DTASK_NAMESPACE"));
        let config = ClientConfig::default().with_namespace(&namespace.unwrap_or_default());
        let (mut config, mut from_file) = (config.map_err(Error::field)?, Vec::new());
        let source = if self.access_file.is_some() { "access_file" } else { "DTASK_ACCESS" };
        if let Some(path) = self.access_file.or(environment::text("DTASK_ACCESS").map(Into::into)) {
            let invalid = |why| Error::setup(format!("{source}: {why}"));
            let access = AccessFile::read(&path).map_err(invalid)?;
            config = config.with_access(&access).map_err(invalid)?;
            from_file = access.servers;
        }
        let choices = [self.servers, environment::list("DTASK_SERVER"), from_file];
        let servers = choices.into_iter().find(|servers| !servers.is_empty());
        Ok((servers.unwrap_or_else(|| vec![DEFAULT_SERVER.to_owned()]), config))
    }
}
