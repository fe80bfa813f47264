//! Runs a real PostgreSQL server in a temporary directory on a loopback port. A test can stop,
//! kill, freeze, dump and restore it.
//!
//! The server refuses to run as root, so root starts it as another user. A supervising shell stops
//! it when the test's process exits for any reason.

mod pooler;
mod variants;

use std::fs::{File, Permissions};
use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

pub use self::pooler::PgBouncer;
use crate::process::{alive, free_port, parent, run, run_for_bytes};

/// The server's only user.
const USER: &str = "dtask";
/// Distinctive enough to detect in any output, and with a character that a URL must escape.
pub const PASSWORD: &str = "s3cret/word";
/// The password, percent-encoded for a URL.
const PASSWORD_IN_URL: &str = "s3cret%2Fword";

/// The name of a restored database until it replaces the original.
pub const RESTORED: &str = "being_restored";
/// The name given to the original database when a restored one replaces it.
pub const UNDONE: &str = "undone";

/// How long the server may take to start, to stop, or to recover.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The supervising shell. It starts its arguments, prints their process id and waits. When its
/// standard input closes, the test is gone, so it stops the server and removes its files.
const SUPERVISOR: &str = r#"
trap '' INT
exec 3<&0
"$@" >>"$FOLDER/log" 2>&1 3<&- &
server=$!
echo $server
exec >/dev/null 2>&1
(cat <&3; touch "$FOLDER/orphaned"; kill -QUIT $server) &
watcher=$!
wait $server
kill $watcher
if [ -e "$FOLDER/orphaned" ]; then rm -rf "$FOLDER"; fi
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownMode {
    /// Waits for the clients to disconnect.
    Smart,
    /// Aborts the clients' transactions and writes a checkpoint.
    Fast,
    /// Exits at once, and recovers at the next start.
    Immediate,
}

/// A server and its files; both are gone when it is dropped.
#[derive(Debug)]
pub struct Postgres {
    folder: tempfile::TempDir,
    bin: PathBuf,
    port: u16,
    options: Vec<String>,
    running: Option<RunningServer>,
}

#[derive(Debug)]
struct RunningServer {
    guardian: Child,
    server: Pid,
}

impl Postgres {
    /// Starts an empty server and waits until it responds. If PostgreSQL is missing, the error says
    /// what to install.
    pub fn start() -> Result<Self> {
        Self::start_with(&[])
    }

    /// Like [`Postgres::start`], with additional settings (`name=value`).
    pub fn start_with(options: &[&str]) -> Result<Self> {
        let mut server = Self::new(options)?;
        server.begin()?;
        Ok(server)
    }

    /// Starts a server that also listens on a Unix socket, and returns it with that socket's URL.
    pub fn start_with_socket() -> Result<(Self, String)> {
        let mut server = Self::new(&[])?;
        let (folder, port) = (server.folder.path().display().to_string(), server.port);
        server.options.push(format!("unix_socket_directories={folder}"));
        server.begin()?;
        let url = format!("postgres://{USER}:{PASSWORD_IN_URL}@/dtask?host={folder}&port={port}");
        Ok((server, url))
    }

    fn new(options: &[&str]) -> Result<Self> {
        let bin = programs()?;
        let folder = tempfile::Builder::new().prefix("dtask-postgres").tempdir()?;
        // Other programs of the test read the log.
        std::fs::set_permissions(folder.path(), Permissions::from_mode(0o755))?;
        let options = options.iter().map(|&option| option.to_owned()).collect();
        let server = Self { folder, bin, port: free_port()?, options, running: None };
        server.init()?;
        Ok(server)
    }

    fn begin(&mut self) -> Result<()> {
        self.start_again()?;
        self.psql("postgres", "CREATE DATABASE dtask").map(drop)
    }

    /// A server shared by all tests of this process, each with its own database. The first call
    /// starts it.
    pub fn shared() -> Result<&'static Self> {
        static SHARED: OnceLock<Result<Postgres, String>> = OnceLock::new();
        let start = || Self::start().map_err(|error| format!("{error:#}"));
        SHARED.get_or_init(start).as_ref().map_err(|error| anyhow!("{error}"))
    }

    fn init(&self) -> Result<()> {
        let password = self.folder.path().join("password");
        std::fs::write(&password, PASSWORD)?;
        File::create(self.log_path())?;
        std::fs::create_dir(self.data())?;
        if let Some((uid, gid)) = other_user()? {
            for path in [self.folder.path(), &password, &self.log_path(), &self.data()] {
                chown(path, Some(uid), Some(gid))?;
            }
        }
        let mut init = self.program("initdb")?;
        init.arg("--pgdata").arg(self.data());
        init.args(["--username", USER, "--auth", "scram-sha-256", "--encoding", "UTF8"]);
        init.args(["--locale", "C", "--no-sync"]).arg("--pwfile").arg(&password);
        run(init).map(drop)
    }

    /// Restarts a stopped or killed server with the same files and port.
    pub fn start_again(&mut self) -> Result<()> {
        ensure!(self.running.is_none(), "it runs");
        let mut words = vec![self.bin.join("postgres").display().to_string()];
        words.extend(["-D".to_owned(), self.data().display().to_string()]);
        let port = format!("port={}", self.port);
        let own = ["listen_addresses=127.0.0.1", "unix_socket_directories=", &port];
        for option in own.into_iter().chain(self.options.iter().map(String::as_str)) {
            words.extend(["-c".to_owned(), option.to_owned()]);
        }
        let mut guardian = as_other_user(Command::new("/bin/sh"))?;
        guardian.args(["-c", SUPERVISOR, "guardian"]).args(words);
        guardian.env("FOLDER", self.folder.path()).process_group(0);
        guardian.stdin(Stdio::piped()).stdout(Stdio::piped()).current_dir("/");
        let mut guardian = guardian.spawn().context("cannot start /bin/sh")?;
        let mut line = String::new();
        let text = guardian.stdout.take().context("its output is a pipe")?;
        BufReader::new(text).read_line(&mut line)?;
        let server = Pid::from_raw(line.trim().parse()?).context("a process id")?;
        self.running = Some(RunningServer { guardian, server });
        self.until_it_answers()
    }

    fn until_it_answers(&mut self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let running = self.running.as_mut().context("it was started")?;
            if let Some(status) = running.guardian.try_wait()? {
                self.running = None;
                bail!("the server ended with {status}\n{}", self.log());
            }
            if TcpStream::connect(("127.0.0.1", self.port)).is_ok()
                && self.psql("postgres", "SELECT 1").is_ok()
            {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "it does not answer\n{}", self.log());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Stops the server and waits until it has exited.
    pub fn stop(&mut self, mode: ShutdownMode) -> Result<()> {
        let running = self.running.as_mut().context("it does not run")?;
        let signal = match mode {
            ShutdownMode::Smart => Signal::TERM,
            ShutdownMode::Fast => Signal::INT,
            ShutdownMode::Immediate => Signal::QUIT,
        };
        kill_process(running.server, signal)?;
        self.until_it_is_gone()
    }

    /// Kills the server and all its processes with SIGKILL, and waits until they are gone.
    pub fn kill(&mut self) -> Result<()> {
        let running = self.running.as_ref().context("it does not run")?;
        // Stopped first, so that it cannot start another process meanwhile.
        kill_process(running.server, Signal::STOP)?;
        let all = self.processes()?;
        for pid in &all {
            // The process may already have exited.
            let _ = kill_process(*pid, Signal::KILL);
        }
        self.until_it_is_gone()?;
        let deadline = Instant::now() + TIMEOUT;
        while all.iter().any(|pid| alive(*pid)) {
            ensure!(Instant::now() < deadline, "a process of the server survives kill -9");
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    fn until_it_is_gone(&mut self) -> Result<()> {
        let Some(mut running) = self.running.take() else { return Ok(()) };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // The guardian ends with the server.
            if running.guardian.try_wait()?.is_some() {
                return Ok(());
            }
            if Instant::now() > deadline {
                self.running = Some(running);
                bail!("it does not stop\n{}", self.log());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Pauses all server processes with SIGSTOP. Connections stay open but get no response.
    pub fn freeze(&self) -> Result<()> {
        self.signal_all(Signal::STOP)
    }

    /// Resumes a frozen server.
    pub fn thaw(&self) -> Result<()> {
        self.signal_all(Signal::CONT)
    }

    fn signal_all(&self, signal: Signal) -> Result<()> {
        for pid in self.processes()? {
            let _ = kill_process(pid, signal);
        }
        Ok(())
    }

    /// The server and the processes that it started.
    fn processes(&self) -> Result<Vec<Pid>> {
        let server = self.running.as_ref().context("it does not run")?.server;
        let mut all = vec![server];
        for entry in std::fs::read_dir("/proc")?.flatten() {
            let name = entry.file_name();
            let Some(pid) = name.to_str().and_then(|n| n.parse().ok()).and_then(Pid::from_raw)
            else {
                continue;
            };
            let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
            if parent(&stat) == Some(server.as_raw_nonzero().get()) {
                all.push(pid);
            }
        }
        Ok(all)
    }

    /// The CPU time that the server and its processes have used.
    pub fn cpu(&self) -> Result<Duration> {
        let ticks_per_s = rustix::param::clock_ticks_per_second();
        let mut ticks = 0;
        for pid in self.processes()? {
            let path = format!("/proc/{}/stat", pid.as_raw_nonzero());
            let stat = std::fs::read_to_string(path).unwrap_or_default();
            let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
            // utime and stime; those of ended children are counted with their parent.
            let used = after_name.split_whitespace().skip(11).take(4);
            ticks += used.filter_map(|word| word.parse::<u64>().ok()).sum::<u64>();
        }
        Ok(Duration::from_millis(ticks * 1_000 / ticks_per_s))
    }

    /// Whether it was started and neither stopped nor killed.
    pub const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The port on 127.0.0.1.
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The URL of its database `dtask`, password included.
    pub fn url(&self) -> String {
        self.url_of("dtask", self.port)
    }

    /// The URL of a database through another port, such as a proxy's.
    pub fn url_of(&self, database: &str, port: u16) -> String {
        format!("postgres://{USER}:{PASSWORD_IN_URL}@127.0.0.1:{port}/{database}")
    }

    /// Creates an empty database and returns its URL.
    pub fn create_database(&self, name: &str) -> Result<String> {
        self.psql("postgres", &format!("CREATE DATABASE {name}"))?;
        Ok(self.url_of(name, self.port))
    }

    /// Runs SQL in a database. Returns one row per line, with columns separated by `|`.
    pub fn psql(&self, database: &str, sql: &str) -> Result<String> {
        let mut psql = self.client("psql")?;
        psql.env("PGCLIENTENCODING", "UTF8");
        psql.args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align"]);
        psql.args(["--set", "ON_ERROR_STOP=1", "--dbname", database, "--command", sql]);
        Ok(run(psql)?.trim_end().to_owned())
    }

    /// Dumps a database to a file in PostgreSQL's custom archive format.
    pub fn dump(&self, database: &str, file: &Path) -> Result<()> {
        let mut dump = self.client("pg_dump")?;
        dump.args(["--format", "custom", "--dbname", database]);
        std::fs::write(file, run_for_bytes(dump)?)?;
        Ok(())
    }

    /// Replaces a database with a dump from [`Postgres::dump`], and disconnects its clients.
    pub fn restore(&self, database: &str, file: &Path) -> Result<()> {
        self.restore_beside(file)?;
        self.swap_in_restored(database)
    }

    /// Restores a dump as the database [`RESTORED`], so that no node uses it before it is complete.
    pub fn restore_beside(&self, file: &Path) -> Result<()> {
        self.psql("postgres", &format!("CREATE DATABASE {RESTORED}"))?;
        let mut restore = self.client("pg_restore")?;
        restore.args(["--exit-on-error", "--dbname", RESTORED]);
        restore.stdin(File::open(file)?);
        run(restore).map(drop)
    }

    /// Disconnects a database's clients, renames it to [`UNDONE`] and gives its name to
    /// [`RESTORED`].
    pub fn swap_in_restored(&self, database: &str) -> Result<()> {
        let steps = [
            format!("ALTER DATABASE {database} ALLOW_CONNECTIONS false"),
            format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{database}'"
            ),
            format!("ALTER DATABASE {database} RENAME TO {UNDONE}"),
            format!("ALTER DATABASE {RESTORED} RENAME TO {database}"),
            format!("ALTER DATABASE {UNDONE} ALLOW_CONNECTIONS true"),
        ];
        steps.iter().try_for_each(|sql| self.psql("postgres", sql).map(drop))
    }

    /// The end of the server's log.
    pub fn log(&self) -> String {
        let log = std::fs::read_to_string(self.log_path()).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    fn log_path(&self) -> PathBuf {
        self.folder.path().join("log")
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn program(&self, name: &str) -> Result<Command> {
        let mut command = as_other_user(Command::new(self.bin.join(name)))?;
        // A folder that every user may enter.
        command.current_dir("/");
        Ok(command)
    }

    fn client(&self, name: &str) -> Result<Command> {
        let mut command = self.program(name)?;
        command.args(["--host", "127.0.0.1", "--port", &self.port.to_string()]);
        command.args(["--username", USER, "--no-password"]).env("PGPASSWORD", PASSWORD);
        command.env("PGCONNECT_TIMEOUT", "10").stdin(Stdio::null());
        Ok(command)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if self.is_running() {
            let _ = self.kill();
        }
    }
}

/// The directory with the binaries of the newest installed server.
fn programs() -> Result<PathBuf> {
    let packaged = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut packaged: Vec<_> = packaged.map(|entry| entry.path().join("bin")).collect();
    packaged.sort_by_key(|bin| {
        let version = bin.parent().and_then(Path::file_name).and_then(|name| name.to_str());
        version.and_then(|name| name.parse::<u32>().ok())
    });
    let in_path = std::env::var_os("PATH").unwrap_or_default();
    let places = packaged.into_iter().rev().chain(std::env::split_paths(&in_path));
    places.into_iter().find(|bin| bin.join("initdb").exists()).context(
        "PostgreSQL's server is not installed (no initdb in /usr/lib/postgresql/*/bin nor in \
         PATH): `apt-get install postgresql` on Debian, `dnf install postgresql-server` on \
         Fedora, `brew install postgresql` on macOS",
    )
}

/// The user and group that run the server if the test is root: `postgres`, or else `nobody`.
fn other_user() -> Result<Option<(u32, u32)>> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let users = std::fs::read_to_string("/etc/passwd")?;
    let find = |name: &str| {
        users.lines().find_map(|line| {
            let mut words = line.split(':');
            (words.next() == Some(name)).then_some(())?;
            let uid = words.nth(1)?.parse().ok()?;
            Some((uid, words.next()?.parse().ok()?))
        })
    };
    let other = find("postgres").or_else(|| find("nobody"));
    Ok(Some(other.context("neither `postgres` nor `nobody` is a user of this machine")?))
}

fn as_other_user(mut command: Command) -> Result<Command> {
    if let Some((uid, gid)) = other_user()? {
        command.uid(uid).gid(gid);
    }
    Ok(command)
}
