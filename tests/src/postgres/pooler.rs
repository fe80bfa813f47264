//! A real PgBouncer in front of a test server.

use std::fs::{File, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::{PASSWORD, Postgres, TIMEOUT, USER, as_other_user, free_port};

/// A PgBouncer process, which is killed when this is dropped.
#[derive(Debug)]
pub struct PgBouncer {
    process: Child,
    port: u16,
    _folder: tempfile::TempDir,
}

impl PgBouncer {
    /// Starts PgBouncer with the defaults of Debian's package and the lines in `settings`.
    ///
    /// # Errors
    /// It is not installed, or does not start.
    pub fn start(server: &Postgres, settings: &str) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("dtask-pgbouncer").tempdir()?;
        std::fs::set_permissions(folder.path(), Permissions::from_mode(0o755))?;
        let port = free_port()?;
        let config = format!(
            "[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = md5\nauth_file = users\n\
             {settings}\n",
            server.port()
        );
        std::fs::write(folder.path().join("pgbouncer.ini"), config)?;
        std::fs::write(folder.path().join("users"), format!("\"{USER}\" \"{PASSWORD}\"\n"))?;
        let packaged = Some("/usr/sbin/pgbouncer").filter(|path| Path::new(path).exists());
        let mut command = as_other_user(Command::new(packaged.unwrap_or("pgbouncer")))?;
        let log = folder.path().join("log");
        command.arg("pgbouncer.ini").current_dir(folder.path()).stderr(File::create(&log)?);
        let process = command.spawn().context("cannot start pgbouncer; install it")?;
        let mut pooler = Self { process, port, _folder: folder };
        let deadline = Instant::now() + TIMEOUT;
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            let is_starting = pooler.process.try_wait()?.is_none() && Instant::now() < deadline;
            ensure!(is_starting, "pgbouncer did not start:\n{}", std::fs::read_to_string(&log)?);
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(pooler)
    }

    /// The port on 127.0.0.1.
    pub const fn port(&self) -> u16 {
        self.port
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
