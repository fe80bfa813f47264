//! `dtask import …`: what other schedulers have, as files for `dtask apply`. Where the meaning differs the
//! task says what it had there, or a comment beside it tells the difference; what cannot be carried over
//! stays as a comment with the reason.

mod crontab;
mod dkron;
mod names;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use dtask_core::spec::zone;
use dtask_proto::v1;

use super::fail::Failure;
use super::files::{self, write};
use super::show::out;

/// `dtask import …`
#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Write the entries of a crontab as tasks
    #[command(
        after_help = "Examples:\n  crontab -l | dtask import crontab - > schedules/cron.yaml\n  dtask import crontab /etc/crontab --timezone Europe/Paris"
    )]
    Crontab {
        /// What to read
        #[command(flatten)]
        from: FileArgs,
        /// A user stands before each command, as in /etc/crontab; found out when one is root
        #[arg(long)]
        system: bool,
    },
    /// Write the jobs of Dkron, as its /v1/jobs answers them, as tasks
    #[command(
        after_help = "Example:\n  curl -s http://dkron:8080/v1/jobs | dtask import dkron - > schedules/dkron.yaml"
    )]
    Dkron {
        /// What to read
        #[command(flatten)]
        from: FileArgs,
    },
}

/// What is read, and by which clock its times go.
#[derive(Args, Debug)]
pub(crate) struct FileArgs {
    /// The file, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The zone of times that name none; this machine's by default
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
}

/// One entry of another scheduler.
#[derive(Debug)]
struct Entry {
    /// As it was written there.
    source: String,
    /// What the task does not say: remarks that stood there, and differences.
    notes: Vec<String>,
    /// The task, or why there is none.
    task: Result<v1::TaskSpec, String>,
}

impl ImportCommand {
    /// Runs it.
    ///
    /// # Errors
    /// A file that cannot be read, or is none of that scheduler's; an unknown zone.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let (Self::Crontab { from, .. } | Self::Dkron { from }) = self;
        let zone = match &from.timezone {
            Some(name) => zone::canonical_name(&zone::find("timezone", name)?).to_owned(),
            None => local_zone(),
        };
        let text = files::source(&from.file)?.text;
        let (head, entries) = match self {
            Self::Crontab { system, .. } => {
                (crontab::HEAD, crontab::entries(&text, &zone, *system))
            }
            Self::Dkron { .. } => (dkron::HEAD, dkron::entries(&text, &zone, super::now())?),
        };
        let all = entries.len();
        let (text, left) =
            written(&format!("{head}\nTimes that named no zone are {zone}'s."), entries);
        if left > 0 {
            out::note(&format!(
                "note: {left} of {all} entries are not carried over; comments say why"
            ));
        }
        out::raw(text.as_bytes())
    }
}

/// The entries as one file, and how many of them are comments alone.
fn written(head: &str, entries: Vec<Entry>) -> (String, usize) {
    let mut text = comment(head);
    let mut left = 0;
    for Entry { source, notes, task } in entries {
        let document = task
            .and_then(|task| write::document(&task).map_err(|fault| Failure::from(fault).message));
        let notes: String = notes.iter().map(|note| comment(note)).collect();
        match document {
            Ok(document) => text.push_str(&format!("\n---\n{notes}{document}")),
            Err(why) => {
                left += 1;
                let source = source.lines().map(|line| comment(&format!("  {line}")));
                let why = comment(&format!("Not carried over: {why}"));
                text.push_str(&format!("\n{notes}{why}{}", source.collect::<String>()));
            }
        }
    }
    (text, left)
}

/// Each line behind a `#`. YAML ends lines at two characters more than others do.
fn comment(text: &str) -> String {
    let line = |line: &str| match line.trim_end() {
        "" => "#\n".to_owned(),
        line => format!(
            "# {}\n",
            line.replace(
                |c: char| c.is_control() && c != '\t' || matches!(c, '\u{2028}' | '\u{2029}'),
                " "
            )
        ),
    };
    text.lines().map(line).collect()
}

/// The zone that this machine's clocks show; UTC where it does not say.
fn local_zone() -> String {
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
