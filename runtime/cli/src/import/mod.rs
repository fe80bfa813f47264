//! `dtask import`: converts the jobs of another scheduler into a task file for `dtask apply`. Every
//! field of a job is either carried over or reported on standard error (docs/guides/import.md).

mod crontab;
mod dkron;
mod fields;
pub(crate) mod fuzzing;
mod k8s;
mod losses;
mod names;
mod notes;
mod report;
mod schedule;
mod secrets;
mod shell;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use dtask_core::spec::draft::check_id;
use dtask_core::spec::zone;

use self::report::Report;
pub(crate) use self::report::{Rendered, check_count, comment};
use super::failure::Failure;
use super::files::{self, input};
use super::show::out;

/// The longest `--prefix`. Together with a name, a hash and a counter it fits into an id.
const PREFIX_CHARS_MAX: usize = 32;

/// `dtask import …`
#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Convert a crontab into a task file
    #[command(
        after_help = "Examples:\n  crontab -l | dtask import crontab - > schedules/cron.yaml\n  dtask import crontab /etc/crontab --timezone Europe/Paris --drop-user root\n  dtask import crontab crontab --keep-ids schedules/cron.yaml > new.yaml"
    )]
    Crontab(CrontabArgs),
    /// Convert the response of Dkron's GET /v1/jobs into a task file
    #[command(
        after_help = "Examples:\n  curl -s http://dkron:8080/v1/jobs | dtask import dkron - > schedules/dkron.yaml"
    )]
    Dkron(FileArgs),
    /// Convert Kubernetes CronJob manifests (YAML or JSON) into a task file
    #[command(
        after_help = "Examples:\n  kubectl get cronjobs -A -o yaml | dtask import k8s - > schedules/k8s.yaml\n  dtask import k8s cronjobs.yaml --docker"
    )]
    K8s {
        #[command(flatten)]
        from: FileArgs,
        #[command(flatten)]
        containers: k8s::ContainerOptions,
    },
}

/// The arguments that all importers take.
#[derive(Args, Debug)]
pub(crate) struct FileArgs {
    /// File to import, or - for standard input (at most 16 MiB)
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Time zone of schedules that specify none [default: this machine's zone; UTC for k8s]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    #[command(flatten)]
    accepted: losses::AcceptedLosses,
}

/// `dtask import crontab`
#[derive(Args, Debug)]
pub(crate) struct CrontabArgs {
    #[command(flatten)]
    from: FileArgs,
    /// Read the input as a system crontab, which has a user name before each command; the default
    /// for /etc/crontab, files in cron.d, and files that name a user such as root
    #[arg(long)]
    system: bool,
    /// Read the input as a user's crontab, which has no user names before the commands
    #[arg(long, conflicts_with = "system")]
    no_system: bool,
    /// Prefix for new task ids, so that identical commands from different machines get distinct ids
    #[arg(long, value_name = "TEXT", value_parser = parse_prefix)]
    prefix: Option<String>,
    /// Reuse the ids in this file, written by an earlier import or by `dtask export`, for entries
    /// with the same command
    #[arg(long, value_name = "FILE")]
    keep_ids: Option<PathBuf>,
}

impl ImportCommand {
    /// Writes the task file to standard output and the notes to standard error.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        out::make_stdout_private();
        let report = match self {
            Self::Crontab(args) => args.import()?,
            Self::Dkron(from) => {
                let zone = from.zone()?.unwrap_or_else(local_zone);
                dkron::import(&from.text()?, &zone, super::now())?
            }
            Self::K8s { from, containers } => {
                // A controller manager rarely shares the zone of the machine with kubectl.
                let zone = from.zone()?.unwrap_or_else(|| zone::UTC.to_owned());
                k8s::import(&from.text()?, &zone, *containers)?
            }
        };
        let (Self::Crontab(CrontabArgs { from, .. }) | Self::Dkron(from) | Self::K8s { from, .. }) =
            self;
        let (Rendered { file, messages }, losses) = report.render()?;
        from.accepted.check(&losses)?;
        let written = out::raw(file.as_bytes());
        messages.iter().for_each(|message| out::note(message));
        written
    }
}

impl FileArgs {
    fn zone(&self) -> Result<Option<String>, Failure> {
        let Some(name) = &self.timezone else { return Ok(None) };
        Ok(Some(zone::canonical_name(&zone::find("timezone", name)?).to_owned()))
    }

    fn text(&self) -> Result<String, Failure> {
        input::read_text(&self.file).map_err(Failure::usage)
    }
}

impl CrontabArgs {
    fn import(&self) -> Result<Report, Failure> {
        let path = &self.from.file;
        let timezone = self.from.zone()?.unwrap_or_else(local_zone);
        let text = self.from.text()?;
        let mut previous = Vec::new();
        if let Some(file) = &self.keep_ids {
            let declared = files::read::declared(&files::read_sources(&[file], false)?)?;
            previous.extend(declared.into_iter().map(|task| task.spec));
            if previous.is_empty() {
                let message = format!("--keep-ids: {} contains no task", input::name_of(file));
                return Err(Failure::usage(message)
                    .hint("do not redirect the output to this file: the shell empties it first"));
            }
        }
        let system = match self.no_system {
            true => Some(false),
            false => (self.system || crontab::is_system_path(path)).then_some(true),
        };
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let options = crontab::Options { timezone: &timezone, system, prefix, previous: &previous };
        crontab::import(&text, &options)
    }
}

fn parse_prefix(text: &str) -> Result<String, String> {
    match text.len() <= PREFIX_CHARS_MAX && check_id("prefix", text).is_ok() {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "use at most {PREFIX_CHARS_MAX} letters, digits and ._:- characters, starting with a \
             letter or digit"
        )),
    }
}

/// This machine's time zone, or UTC if it is unknown.
pub(crate) fn local_zone() -> String {
    let named = std::env::var("TZ").ok().map(|name| name.trim_start_matches(':').to_owned());
    let linked = || {
        let path = std::fs::canonicalize(Path::new("/etc/localtime")).ok()?;
        let path = path.to_str()?.split_once("zoneinfo/")?.1.to_owned();
        Some(path)
    };
    let written = || std::fs::read_to_string("/etc/timezone").ok();
    let known = |name: String| {
        let zone = zone::find("timezone", name.trim()).ok()?;
        Some(zone::canonical_name(&zone).to_owned())
    };
    let found = named.and_then(known).or_else(|| linked().and_then(known));
    found.or_else(|| written().and_then(known)).unwrap_or_else(|| zone::UTC.to_owned())
}
