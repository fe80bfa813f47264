//! `dtask work`, which runs a worker.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args;
use dtask_bench::with_bench_handler;
use dtask_client::ClientConfig;
use dtask_core::spec::text::parse_duration_ms;
use dtask_worker::watchdog::FailureReporter;
use dtask_worker::{self, Grace, Handlers, HttpSettings, UrlPrefix, WorkConfig, WorkError};

use super::log::{self, LogOptions};
use super::secrets::SecretOptions;
use super::serve::startup_failure;
use crate::failure::{Failure, code};
use crate::show::out;
use crate::signals::Signals;
use crate::size::parse_size;

/// `dtask work`
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  dtask work --allow-exec
  dtask work --access worker.access --handler resize=./resize.sh --slots 4")]
pub(crate) struct WorkArgs {
    /// Worker name (default: the host name)
    #[arg(long, env = "DTASK_NAME", value_name = "NAME")]
    name: Option<String>,
    /// Number of slots, which limits concurrent attempts. An attempt takes 1 slot unless its task
    /// asks for more
    #[arg(
        long,
        env = "DTASK_SLOTS",
        value_name = "N",
        default_value_t = 16,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(dtask_core::limits::WORKER_SLOTS_MAX))
    )]
    slots: u32,
    /// Worker labels, comma-separated, that tasks select with --require or --prefer
    #[arg(long, env = "DTASK_LABEL", value_name = "K=V", value_delimiter = ',')]
    label: Vec<String>,
    /// Queues to take tasks from, comma-separated (default: all)
    #[arg(long, env = "DTASK_QUEUE", value_name = "QUEUE", value_delimiter = ',')]
    queue: Vec<String>,
    /// Run tasks of this type with this shell command, which reads the payload from standard input
    /// and writes the result to standard output (repeatable)
    #[arg(long, env = "DTASK_HANDLER", value_name = "TYPE=COMMAND", help_heading = "Handlers")]
    handler: Vec<String>,
    /// Run tasks of type `exec`. Anyone who can submit such a task can then run any command on this
    /// worker
    #[arg(
        long,
        env = "DTASK_ALLOW_EXEC",
        value_parser = clap::builder::BoolishValueParser::new(),
        help_heading = "Handlers"
    )]
    allow_exec: bool,
    /// Run tasks of type `http` whose URL starts with one of these comma-separated prefixes. The
    /// scheme, host, port and whole path segments must match
    #[arg(
        long,
        env = "DTASK_ALLOW_HTTP",
        value_name = "URL-PREFIX",
        value_delimiter = ',',
        help_heading = "Handlers"
    )]
    allow_http: Vec<UrlPrefix>,
    /// Sign the requests of `http` tasks with the secrets in this file, in the Standard Webhooks
    /// format
    #[arg(long, env = "DTASK_HTTP_SECRET", value_name = "FILE", help_heading = "Handlers")]
    http_secret: Option<PathBuf>,
    /// PEM file of CA certificates that `http` tasks trust in addition to the public CAs
    #[arg(long, env = "DTASK_HTTP_AUTHORITY", value_name = "FILE", help_heading = "Handlers")]
    http_authority: Option<PathBuf>,
    /// Names of the worker's environment variables to pass to commands, comma-separated. Commands
    /// otherwise get a minimal environment
    #[arg(
        long,
        env = "DTASK_PASS_ENV",
        value_name = "NAME",
        value_delimiter = ',',
        help_heading = "Handlers"
    )]
    pass_env: Vec<String>,
    /// Memory that each process of a command may allocate, such as 256MiB. Beyond it, the process's
    /// allocations fail. Linux only (default: no limit)
    #[arg(long, env = "DTASK_COMMAND_MEMORY", value_name = "SIZE", help_heading = "Handlers")]
    command_memory: Option<String>,
    /// How long running attempts may continue after SIGTERM before the worker stops and requeues
    /// them
    #[arg(
        long,
        env = "DTASK_DRAIN_TIMEOUT",
        value_name = "DURATION",
        default_value = "30s",
        help_heading = "Timeouts"
    )]
    drain_timeout: String,
    /// How long the cluster waits for an unresponsive worker before it treats the worker's attempts
    /// as lost, 15s to 1h. A worker that cannot reach the cluster stops its attempts after at most
    /// 80% of this time
    #[arg(
        long,
        env = "DTASK_LEASE",
        value_name = "DURATION",
        default_value = "90s",
        help_heading = "Timeouts"
    )]
    lease: String,
    #[command(flatten)]
    secrets: SecretOptions,
    #[command(flatten)]
    grace: GraceOptions,
    #[command(flatten)]
    log: LogOptions,
    /// For `dtask bench`: complete tasks of this type immediately, without running anything
    #[arg(long, value_name = "TYPE", hide = true)]
    noop: Option<String>,
    /// For `dtask bench`: how long each task of the --noop type takes
    #[arg(long, value_name = "DURATION", requires = "noop", hide = true)]
    noop_duration: Option<String>,
}

/// Options that `dtask work` and `dtask dev` share.
#[derive(Args, Clone, Debug)]
pub(super) struct GraceOptions {
    /// How long child processes may keep running after their command exits, before they are killed
    #[arg(
        long,
        env = "DTASK_CHILD_GRACE",
        value_name = "DURATION",
        default_value = "10s",
        help_heading = "Timeouts"
    )]
    child_grace: String,
    /// Time between SIGTERM and SIGKILL when a command or its child processes are stopped
    #[arg(
        long,
        env = "DTASK_KILL_GRACE",
        value_name = "DURATION",
        default_value = "5s",
        help_heading = "Timeouts"
    )]
    kill_grace: String,
}

impl GraceOptions {
    /// Fails if a value is not a duration, or if no lease is long enough for `--kill-grace`.
    pub(super) fn parse(&self) -> Result<Grace, Failure> {
        let grace = Grace {
            child: Duration::from_millis(parse_duration_ms("child_grace", &self.child_grace)?),
            kill: Duration::from_millis(parse_duration_ms("kill_grace", &self.kill_grace)?),
        };
        if grace.lease_min() > dtask_core::limits::LEASE_TTL_MAX {
            let minutes = (dtask_core::limits::LEASE_TTL_MAX * 4 / 5).as_secs() / 60;
            return Err(Failure::usage(format!("--kill-grace: {} is too long", self.kill_grace))
                .hint(format!("use at most {minutes}m, which is 80% of the longest lease")));
        }
        Ok(grace)
    }
}

impl WorkArgs {
    /// Runs the worker until a signal starts a drain. A second signal exits immediately.
    pub(crate) fn run(
        &self,
        servers: &[String],
        client: ClientConfig,
        access: Option<PathBuf>,
    ) -> Result<(), Failure> {
        let mut config = self.config(servers, client, access)?;
        let login = Arc::new(OnceLock::new());
        if self.starts_commands() {
            let (paths, login) = (login_paths(), Arc::clone(&login));
            config.handlers = config.handlers.drain_when(move || {
                let Some(path) = paths.iter().find(|it| it.exists()) else { return false };
                let path = login.get_or_init(|| path.clone()).display();
                out::note(&format!("draining, because commands could use your login in {path}"));
                true
            });
        }
        // Only handlers that start a process need file descriptors.
        let commands = if self.starts_commands() { self.slots } else { 0 };
        check_file_limit(commands, dtask_client::open_files::raise())?;
        log::start(&self.log)?;
        dtask_client::this_thread::run(async {
            let mut signals = Signals::new().map_err(startup_failure)?;
            let (stop, stopping) = tokio::sync::oneshot::channel::<()>();
            let worker = dtask_worker::run(config, async {
                let _asked_or_gone = stopping.await;
            });
            tokio::pin!(worker);
            let signal = tokio::select! {
                biased;
                ended = &mut worker => return exit_result(ended),
                signal = signals.next() => signal,
            };
            let span = &self.drain_timeout;
            out::note(&format!(
                "draining for up to {span}; Ctrl-C or SIGTERM now kills running attempts"
            ));
            let _gone = stop.send(());
            tokio::select! {
                biased;
                ended = worker => exit_result(ended),
                _ = signals.next() => Err(Failure::quiet(code::SIGNAL + signal)),
            }
        })
        .map_err(startup_failure)??;
        login.get().map_or(Ok(()), |path| Err(login_failure(path)))
    }

    /// Refuses to run commands if this user can open a cluster key, an admin socket or a saved
    /// login. Otherwise anyone who can submit a command would have its permissions (P11.7).
    pub(crate) fn check_user(&self, admin_path: Option<PathBuf>) -> Result<(), Failure> {
        if !self.starts_commands() {
            return Ok(());
        } else if let Some(login) = login_paths().iter().find(|it| it.exists()) {
            return Err(login_failure(login));
        }
        let Some(path) = admin_path else { return Ok(()) };
        let why = "this worker's user can open this key or admin socket, so any task's command \
                   could gain administrator access";
        Err(Failure::usage(format!("{}: {why}", path.display())).hint(
            "run the worker as a separate user, with an access file from \
             `dtask token create NAME --role worker --out FILE`",
        ))
    }

    fn starts_commands(&self) -> bool {
        self.allow_exec || !self.handler.is_empty()
    }

    fn command_memory(&self) -> Result<Option<u64>, Failure> {
        let Some(text) = &self.command_memory else { return Ok(None) };
        if !cfg!(target_os = "linux") {
            return Err(Failure::usage("--command-memory: only Linux enforces this limit")
                .hint("remove the option"));
        }
        // No program starts with less, so a smaller number most likely lacks its unit.
        let bytes = parse_size(text).filter(|bytes| *bytes >= 1 << 20);
        bytes.map(Some).ok_or_else(|| {
            Failure::usage(format!("--command-memory: {text:?} is not a size of at least 1MiB"))
                .hint("use a whole number with the unit MiB or GiB, such as 256MiB")
        })
    }

    fn requests(&self) -> Result<HttpSettings, Failure> {
        let read = |path: &PathBuf| {
            crate::files::input::read_text_up_to(path, super::serve::SECRET_FILE_BYTES_MAX)
        };
        let mut requests = HttpSettings::allowing(self.allow_http.clone());
        if let Some(path) = &self.http_secret {
            let signed = read(path).and_then(|text| requests.signed(&text));
            requests = signed.map_err(|why| Failure::usage(format!("--http-secret: {why}")))?;
        }
        if let Some(path) = &self.http_authority {
            let reported = read(path).and_then(|text| requests.trusting(&text));
            requests =
                reported.map_err(|why| Failure::usage(format!("--http-authority: {why}")))?;
        }
        Ok(requests)
    }

    fn config(
        &self,
        servers: &[String],
        client: ClientConfig,
        access: Option<PathBuf>,
    ) -> Result<WorkConfig, Failure> {
        for label in &self.label {
            if label.split_once('=').is_none_or(|(key, _)| key.is_empty()) {
                return Err(Failure::usage(format!("--label: invalid label `{label}`"))
                    .hint("use K=V, such as zone=a"));
            }
        }
        let drain = parse_duration_ms("drain_timeout", &self.drain_timeout)?;
        let lease = Duration::from_millis(parse_duration_ms("lease", &self.lease)?);
        let identity = FailureReporter {
            name: self.name.clone().unwrap_or_else(host_name),
            instance: dtask_worker::random_instance(),
            lease,
            servers: servers.to_vec(),
            // The watchdog may have a different working directory.
            access: access.map(|path| std::path::absolute(&path).unwrap_or(path)),
        };
        let mut handlers = Handlers::new()
            .grace(self.grace.parse()?)
            .command_memory(self.command_memory()?)
            .pass_env(self.pass_env.iter().cloned())
            .secrets(self.secrets.parse()?);
        if self.starts_commands() {
            dtask_worker::check_temporary_directory().map_err(|error| {
                let path = std::env::temp_dir();
                Failure::usage(format!("cannot write to {}: {error}", path.display()))
                    .hint("set TMPDIR to a writable directory for reports and checkpoints")
            })?;
            let watched = dtask_client::platform::own_program()
                .and_then(|program| handlers.watchdog(program, Some(identity.clone())));
            handlers = watched.map_err(|error| {
                let why = format!("the worker's watchdog process failed: {error}");
                startup_failure(std::io::Error::new(error.kind(), why))
            })?;
        }
        for handler in &self.handler {
            handlers = handlers.command(handler).map_err(handler_failure)?;
        }
        if self.allow_exec {
            handlers = handlers.exec().map_err(handler_failure)?;
        }
        if !self.allow_http.is_empty() {
            handlers = handlers.http(self.requests()?).map_err(handler_failure)?;
        }
        if let Some(kind) = &self.noop {
            let millis =
                self.noop_duration.as_ref().map(|it| parse_duration_ms("noop_duration", it));
            let duration = Duration::from_millis(millis.transpose()?.unwrap_or(0));
            handlers = with_bench_handler(handlers, kind, duration).map_err(handler_failure)?;
        }
        Ok(WorkConfig {
            name: identity.name,
            instance: identity.instance,
            servers: identity.servers,
            client,
            slots: self.slots,
            queues: self.queue.clone(),
            labels: self.label.clone(),
            drain_timeout: Duration::from_millis(drain),
            lease,
            handlers,
        })
    }
}

fn login_paths() -> Vec<PathBuf> {
    crate::login::possible_paths(dtask_worker::account_home().map(PathBuf::from))
}

fn login_failure(path: &Path) -> Failure {
    let why = format!("any task's command could use your login in {}", path.display());
    Failure::usage(why)
        .hint("run the worker as a separate user, or run `dtask login --logout` first")
}

fn handler_failure(error: dtask_worker::HandlerError) -> Failure {
    Failure::usage(format!("--handler: {error}"))
}

fn exit_result(ended: Result<dtask_worker::Drained, WorkError>) -> Result<(), Failure> {
    match ended {
        Ok(dtask_worker::Drained { unacknowledged: 0 }) => Ok(()),
        Ok(dtask_worker::Drained { unacknowledged }) => Err(Failure::new(
            code::REFUSED,
            format!("no leader acknowledged {unacknowledged} results before the worker exited"),
        )
        .hint("these attempts count as lost when their leases expire, and may be retried")),
        Err(error @ WorkError::Config(_)) => Err(Failure::usage(error.to_string())),
        Err(error @ WorkError::Refused { .. }) => {
            Err(Failure::new(code::REFUSED, error.to_string()))
        }
    }
}

fn host_name() -> String {
    dtask_client::platform::host_name().unwrap_or_else(|| "worker".to_owned())
}

/// The file descriptors reserved for the worker's own connections and logs.
const RESERVED_FILES: usize = 32;
/// The file descriptors that a starting command needs: both ends of its pipes, and `/dev/null`.
const FILES_PER_SLOT: usize = 8;

/// Checks the open file limit at startup, because tasks that cannot be started would fail.
fn check_file_limit(slots: u32, files: usize) -> Result<(), Failure> {
    let fit = files.saturating_sub(RESERVED_FILES) / FILES_PER_SLOT;
    if slots as usize <= fit {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "--slots {slots}: the open file limit of {files} is enough for {fit} slots; raise the \
         limit (`ulimit -n`, or LimitNOFILE= in a systemd unit) or lower --slots"
    )))
}
