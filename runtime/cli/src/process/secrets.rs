//! The options for secrets that `dtask work` and `dtask dev` share.

use std::path::PathBuf;

use clap::Args;
use dtask_worker::{SecretPattern, Secrets};

use crate::failure::Failure;

/// Which secrets tasks may use, and where their values are.
#[derive(Args, Clone, Debug)]
pub(super) struct SecretOptions {
    /// Names of the secrets that tasks may use, comma-separated. Each is read from a file in
    /// --secrets-dir or else from the worker's environment. A name that ends in `*` matches files
    /// by prefix
    #[arg(
        long,
        env = "DTASK_ALLOW_SECRET",
        value_name = "NAME",
        value_delimiter = ',',
        help_heading = "Secrets"
    )]
    allow_secret: Vec<SecretPattern>,
    /// Directory with one file for each secret, named after the secret
    #[arg(long, env = "DTASK_SECRETS_DIR", value_name = "DIR", help_heading = "Secrets")]
    secrets_dir: Option<PathBuf>,
}

impl SecretOptions {
    pub(super) fn parse(&self) -> Result<Secrets, Failure> {
        Secrets::new(self.allow_secret.clone(), self.secrets_dir.clone())
            .map_err(|error| Failure::usage(error.to_string()))
    }
}
