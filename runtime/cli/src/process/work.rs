//! `dtask work`: its options, and a worker's life as a process.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dtask_core::spec::text::parse_duration_ms;
use dtask_process::work::watchdog::Heir;
use dtask_process::work::{self, Grace, Handlers, Requests, UrlPrefix, WorkConfig, WorkError};

use super::log::{self, LogOptions};
use super::serve::not_started;
use crate::fail::{Failure, code};
use crate::show::out;
use crate::signals::Signals;

/// `dtask work`
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Examples:\n  dtask work --allow-exec\n  dtask work --server 127.0.0.1:7101,127.0.0.1:7102 --handler resize=./resize.sh --slots 4"
)]
pub(crate) struct WorkArgs {
    /// The name that executions show; the host's name by default
    #[arg(long, env = "DTASK_NAME", value_name = "NAME")]
    name: Option<String>,
    /// How many attempts run at once
    #[arg(
        long,
        env = "DTASK_SLOTS",
        value_name = "N",
        default_value_t = 16,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(dtask_core::limits::WORKER_SLOTS_MAX))
    )]
    slots: u32,
    /// A label, by which tasks --require or --prefer it
    #[arg(long, env = "DTASK_LABEL", value_name = "K=V", value_delimiter = ',')]
    label: Vec<String>,
    /// A queue to serve; all queues when none is named
    #[arg(long, env = "DTASK_QUEUE", value_name = "QUEUE", value_delimiter = ',')]
    queue: Vec<String>,
    /// A type to run, and the command that runs it: payload on stdin, result on stdout
    #[arg(long, env = "DTASK_HANDLER", value_name = "TYPE=COMMAND")]
    handler: Vec<String>,
    /// Run any command line that a task of type exec names
    #[arg(long, env = "DTASK_ALLOW_EXEC", value_parser = clap::builder::BoolishValueParser::new())]
    allow_exec: bool,
    /// Run tasks of type http whose URL begins so: scheme, host, port and whole segments of the path
    #[arg(long, env = "DTASK_ALLOW_HTTP", value_name = "URL-PREFIX", value_delimiter = ',')]
    allow_http: Vec<UrlPrefix>,
    /// Sign these requests with the secrets in this file, as Standard Webhooks says
    #[arg(long, env = "DTASK_HTTP_SECRET", value_name = "FILE")]
    http_secret: Option<PathBuf>,
    /// For these requests, believe the certificate authorities in this file beside the public ones
    #[arg(long, env = "DTASK_HTTP_AUTHORITY", value_name = "FILE")]
    http_authority: Option<PathBuf>,
    /// A variable of this environment that handlers see
    #[arg(long, env = "DTASK_PASS_ENV", value_name = "NAME", value_delimiter = ',')]
    pass_env: Vec<String>,
    /// How long running attempts may take to finish at SIGTERM before they are handed back
    #[arg(long, env = "DTASK_DRAIN_TIMEOUT", value_name = "DURATION", default_value = "30s")]
    drain_timeout: String,
    /// How long the schedulers wait for what this worker runs when its machine vanishes; its commands
    /// outlive the schedulers' absence for four fifths of it
    #[arg(long, env = "DTASK_LEASE", value_name = "DURATION", default_value = "90s")]
    lease: String,
    /// Grace periods of commands
    #[command(flatten)]
    grace: GraceOptions,
    /// What is logged
    #[command(flatten)]
    log: LogOptions,
    /// A type that ends at once, in this process (for `dtask bench`)
    #[arg(long, value_name = "TYPE", hide = true)]
    noop: Option<String>,
}

/// Options that `dtask work` and `dtask dev` share.
#[derive(Args, Clone, Debug)]
pub(super) struct GraceOptions {
    /// How long child processes may keep running after their command exits, before they are killed
    #[arg(long, env = "DTASK_CHILD_GRACE", value_name = "DURATION", default_value = "10s")]
    child_grace: String,
    /// Time between SIGTERM and SIGKILL when a command or its child processes are stopped
    #[arg(long, env = "DTASK_KILL_GRACE", value_name = "DURATION", default_value = "5s")]
    kill_grace: String,
}

impl GraceOptions {
    /// # Errors
    /// A value is not a duration, or no lease is long enough for `--kill-grace`.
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
    /// Works until a signal asks it to stop, then drains; a second signal does not wait.
    ///
    /// # Errors
    /// Options that make no sense; a cluster that refuses this worker.
    pub(crate) fn run(&self, servers: &[String], access: Option<PathBuf>) -> Result<(), Failure> {
        let config = self.config(servers, access)?;
        // What ends in this process takes no file.
        let commands = if self.starts_commands() { self.slots } else { 0 };
        check_files(commands, dtask_runtime::files::raise())?;
        log::start(&self.log)?;
        dtask_runtime::this_thread::run(async {
            let mut signals = Signals::new().map_err(not_started)?;
            let (stop, stopping) = tokio::sync::oneshot::channel::<()>();
            let life = work::run(config, async {
                let _asked_or_gone = stopping.await;
            });
            tokio::pin!(life);
            let signal = tokio::select! {
                biased;
                ended = &mut life => return ended_of(ended),
                signal = signals.next() => signal,
            };
            let span = &self.drain_timeout;
            out::note(&format!("draining for at most {span}; the signal again kills what runs"));
            let _gone = stop.send(());
            tokio::select! {
                biased;
                ended = life => ended_of(ended),
                _ = signals.next() => Err(Failure::quiet(code::SIGNAL + signal)),
            }
        })
        .map_err(not_started)?
    }

    /// Upholds P11.7: else whoever may submit a command would be an administrator.
    ///
    /// # Errors
    /// It starts commands, and its user has a key or an admin socket within reach.
    pub(crate) fn check_user(&self, within_reach: Option<PathBuf>) -> Result<(), Failure> {
        let Some(path) = within_reach.filter(|_| self.starts_commands()) else { return Ok(()) };
        let why = "commands of this worker could read the key, or open the admin socket";
        Err(Failure::usage(format!("{}: {why}", path.display())).hint(
            "run it as a user of its own, with a token: `dtask token create NAME --role worker --out FILE`",
        ))
    }

    fn starts_commands(&self) -> bool {
        self.allow_exec || !self.handler.is_empty()
    }

    fn requests(&self) -> Result<Requests, Failure> {
        let read = |path: &PathBuf| {
            crate::files::input::read_text_up_to(path, super::serve::SECRET_FILE_BYTES_MAX)
        };
        let mut requests = Requests::to(self.allow_http.clone());
        if let Some(path) = &self.http_secret {
            let signed = read(path).and_then(|text| requests.signed(&text));
            requests = signed.map_err(|why| Failure::usage(format!("--http-secret: {why}")))?;
        }
        if let Some(path) = &self.http_authority {
            let told = read(path).and_then(|text| requests.believing(&text));
            requests = told.map_err(|why| Failure::usage(format!("--http-authority: {why}")))?;
        }
        Ok(requests)
    }

    fn config(&self, servers: &[String], access: Option<PathBuf>) -> Result<WorkConfig, Failure> {
        for label in &self.label {
            if label.split_once('=').is_none_or(|(key, _)| key.is_empty()) {
                return Err(Failure::usage(format!("--label: `{label}` is not a label"))
                    .hint("write K=V, such as zone=a"));
            }
        }
        let drain = parse_duration_ms("drain_timeout", &self.drain_timeout)?;
        let lease = Duration::from_millis(parse_duration_ms("lease", &self.lease)?);
        let heir = Heir {
            name: self.name.clone().unwrap_or_else(host_name),
            instance: work::random_instance(),
            lease,
            servers: servers.to_vec(),
            // Its watchdog may stand in another folder.
            access: access.map(|path| std::path::absolute(&path).unwrap_or(path)),
        };
        let mut handlers =
            Handlers::new().grace(self.grace.parse()?).pass_env(self.pass_env.iter().cloned());
        if self.starts_commands() {
            let watched = handlers.watchdog(work::OWN_PROGRAM, Some(heir.clone()));
            handlers = watched.map_err(|error| {
                let why = format!("the watchdog of its commands: {error}");
                not_started(std::io::Error::new(error.kind(), why))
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
            handlers = handlers.noop(kind.as_str()).map_err(handler_failure)?;
        }
        Ok(WorkConfig {
            name: heir.name,
            instance: heir.instance,
            servers: heir.servers,
            slots: self.slots,
            queues: self.queue.clone(),
            labels: self.label.clone(),
            drain_timeout: Duration::from_millis(drain),
            lease,
            handlers,
        })
    }
}

fn handler_failure(error: work::HandlerError) -> Failure {
    Failure::usage(format!("--handler: {error}"))
}

fn ended_of(ended: Result<work::Drained, WorkError>) -> Result<(), Failure> {
    match ended {
        Ok(work::Drained { unacknowledged: 0 }) => Ok(()),
        Ok(work::Drained { unacknowledged }) => Err(Failure::new(
            code::REFUSED,
            format!("{unacknowledged} results were not acknowledged: no leader answered in time"),
        )
        .hint("their attempts end with their leases and run again if they may")),
        Err(error @ WorkError::Config(_)) => Err(Failure::usage(error.to_string())),
        Err(error @ WorkError::Refused { .. }) => {
            Err(Failure::new(code::REFUSED, error.to_string()))
        }
    }
}

/// The machine's name.
fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "worker".to_owned() } else { name }
}

/// What a worker's own connections and logs take.
const FILES_OWN: usize = 32;
/// What an attempt may take while its command starts: pipes on both sides, and the null device.
const FILES_OF_A_SLOT: usize = 8;

/// A worker that cannot start what it takes would fail one task after the other.
fn check_files(slots: u32, files: usize) -> Result<(), Failure> {
    let fit = files.saturating_sub(FILES_OWN) / FILES_OF_A_SLOT;
    if slots as usize <= fit {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "--slots {slots}: this process may open {files} files, enough for {fit} slots: raise the limit \
         (`ulimit -n`, LimitNOFILE=) or take fewer"
    )))
}
