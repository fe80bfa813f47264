//! Servers with TLS, with other configuration files, or that replicate another server.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

use anyhow::Result;

use super::{Postgres, ShutdownMode, other_user};
use crate::process::run;

impl Postgres {
    /// As [`Postgres::start`], with a certificate and its key (PEM) for clients that ask for TLS.
    ///
    /// # Errors
    /// As [`Postgres::start`].
    pub fn start_with_tls(certificate: &Path, key: &Path) -> Result<Self> {
        let mut server = Self::new(&["ssl=on"])?;
        server.install("server.crt", &std::fs::read(certificate)?)?;
        server.install("server.key", &std::fs::read(key)?)?;
        server.begin()?;
        Ok(server)
    }

    /// Writes a file, such as `pg_hba.conf`, into the data directory.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn install(&self, name: &str, contents: &[u8]) -> Result<()> {
        let path = self.data().join(name);
        std::fs::write(&path, contents)?;
        // The server refuses a key that others can read.
        std::fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        if let Some((uid, gid)) = other_user()? {
            chown(&path, Some(uid), Some(gid))?;
        }
        Ok(())
    }

    /// Restarts the server with additional settings (`name=value`).
    ///
    /// # Errors
    /// It does not stop or start.
    pub fn restart_with(&mut self, options: &[&str]) -> Result<()> {
        self.stop(ShutdownMode::Fast)?;
        self.options.extend(options.iter().map(|option| (*option).to_owned()));
        self.start_again()
    }

    /// Starts a hot standby that streams from this server.
    ///
    /// # Errors
    /// The copy fails, or the standby does not start.
    pub fn start_standby(&self) -> Result<Self> {
        let mut standby = Self::new(&[])?;
        std::fs::remove_dir_all(standby.data())?;
        let mut copy = self.client("pg_basebackup")?;
        copy.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--pgdata"]);
        copy.arg(standby.data());
        run(copy)?;
        standby.start_again()?;
        Ok(standby)
    }
}
