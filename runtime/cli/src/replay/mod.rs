//! `dtask replay`, which applies a node's kept log again to verify it, to show a past state, to
//! write a backup of that state or to print a trace (docs/operations/backup-restore.md).

mod directory;
mod show;

use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dtask_client::api::when::{now, parse_query_time};
use dtask_core::spec::text::shell_quote;
use dtask_core::state::State;
use dtask_core::state::view::TaskView;
use dtask_explain::replay::{Point, Position, Replay, ReplayError, ReplayOptions, Report, Step};
use dtask_server::convert::views;
use dtask_server::serve::backup::BackupWriter;

use crate::failure::{Failure, code};
use crate::show::out::{self, Printer};
use crate::show::tables;
use directory::DataDirectory;

/// How long a replay runs before it shows progress, and the time between updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// `dtask replay`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dtask replay /var/lib/dtask
  dtask replay /var/lib/dtask --at -2h --task report
  dtask replay /var/lib/dtask --at -2h --task report -o yaml | dtask apply -f -
  dtask replay /var/lib/dtask --at 2026-12-22T02:45:00Z --out tuesday.dtask
  dtask replay /var/lib/dtask --from -5d --task report --trace")]
pub(crate) struct ReplayArgs {
    /// Data directory of a node or of `dtask dev`. The node may be running
    #[arg(value_name = "DIR")]
    data: PathBuf,
    /// Stop here and show the queues and running attempts: a time such as 2026-12-22T02:45:00Z or
    /// -2h, a log index, or `end`
    #[arg(long, value_name = "TIME|INDEX", allow_hyphen_values = true)]
    at: Option<String>,
    /// Start at the newest snapshot before this time or log index, and trace only from there on
    /// (default: the oldest kept entry)
    #[arg(long, value_name = "TIME|INDEX", allow_hyphen_values = true)]
    from: Option<String>,
    /// Show this task as `dtask task get` did, or trace only this task. Include the namespace, as
    /// in shop/report
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    task: Option<String>,
    /// Print each command with its result and the state's digest, without payloads, results, error
    /// messages, notes or credentials
    #[arg(long)]
    trace: bool,
    /// Write the state to this new file, as a backup for `dtask cluster restore --history none`
    #[arg(long, value_name = "FILE", conflicts_with_all = ["task", "trace"])]
    out: Option<PathBuf>,
}

impl ReplayArgs {
    pub(crate) fn run(&self, out: &Printer) -> Result<(), Failure> {
        let until = self.at.as_deref().filter(|at| *at != "end");
        let until = until.map(|at| parse_point("--at", at)).transpose()?;
        let from = self.from.as_deref().map(|from| parse_point("--from", from)).transpose()?;
        // A trace needs every entry, and a task may have left memory at any earlier time.
        let from = from.or(until.filter(|_| !self.trace && self.task.is_none()));
        let files = DataDirectory::open(&self.data)?;
        let options = ReplayOptions { from, until, ..ReplayOptions::default() };
        let mut replay = Replay::new(&files, options)?;
        if let Some(file) = &self.out {
            return write_backup(replay, file, out);
        }
        if self.trace {
            self.trace(&mut replay, out)?;
            out::note(&show::summary(replay.report()));
        } else if let Some(id) = &self.task {
            show_task(&mut replay, id, out)?;
            note_problems(replay.report());
        } else {
            drive(&mut replay, true, |_| Ok(()))?;
            if self.at.is_some() {
                show::state(replay.state().ok_or(ReplayError::NoStart)?, out)?;
                note_problems(replay.report());
            } else {
                show::report(replay.report(), out)?;
            }
        }
        exit_status(replay.report())
    }

    /// Prints one line for each event. The JSON form is one array, which is also valid YAML.
    fn trace(&self, replay: &mut Replay<'_>, out: &Printer) -> Result<(), Failure> {
        let mut stdout = io::BufWriter::new(io::stdout().lock());
        let mut is_empty = true;
        drive(replay, !io::stdout().is_terminal(), |step| {
            let wanted = self.task.as_deref();
            let mut events = step.trace();
            events.retain(|event| wanted.is_none() || event.task.as_deref() == wanted);
            events.iter().try_for_each(|event| {
                let separator = if std::mem::take(&mut is_empty) { "[\n" } else { ",\n" };
                if out.is_table() {
                    writeln!(stdout, "{}", show::trace_line(step.state, event))
                } else {
                    write!(stdout, "{separator}{}", show::trace_json(step.state, event))
                }
                .map_err(Failure::output)
            })
        })?;
        if is_empty {
            let about = self.task.as_ref().map(|id| format!(" about task {id}"));
            let why =
                format!("the selected part of the log has no entry{}", about.unwrap_or_default());
            return Err(Failure::new(code::NOT_FOUND, why).hint(show::ranges(replay.report())));
        }
        let end = if out.is_table() { "" } else { "\n]\n" };
        stdout.write_all(end.as_bytes()).and_then(|()| stdout.flush()).map_err(Failure::output)
    }
}

fn parse_point(option: &str, text: &str) -> Result<Point, Failure> {
    match text.parse() {
        Ok(index) if !text.starts_with('+') => Ok(Point::Index(index)),
        Ok(_) | Err(_) => Ok(Point::Time(parse_query_time(option, text, now())?)),
    }
}

/// Runs the replay to its end. A long run shows its progress if standard error is a terminal.
fn drive(
    replay: &mut Replay<'_>,
    may_show_progress: bool,
    mut visit: impl FnMut(Step<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let has_progress = may_show_progress && io::stderr().is_terminal();
    let progress = |line: &str| {
        if has_progress {
            let _ = write!(io::stderr(), "\r\x1b[K{line}");
        }
    };
    let mut shown = Instant::now();
    let mut run = || {
        while let Some(step) = replay.step()? {
            let position = Position::of(step.state);
            visit(step)?;
            if has_progress && shown.elapsed() >= PROGRESS_INTERVAL {
                let left = out::counted(replay.segments_left(), "more segment");
                progress(&format!("replaying {position}, {left}"));
                shown = Instant::now();
            }
        }
        Ok(())
    };
    let result = run();
    progress("");
    result
}

/// Shows a task as it was at the end of the replay. A finished task leaves memory once history has
/// stored it, so its last view is remembered on the way.
fn show_task(replay: &mut Replay<'_>, id: &str, out: &Printer) -> Result<(), Failure> {
    let (mut finished, mut last_index): (Option<TaskView>, u64) = (None, 0);
    let mut observe = |state: &State, expected_index: fn(u64) -> u64| {
        // The task may have run again or been deleted during a gap.
        if state.applied_index() != expected_index(last_index) || state.is_deleted(id) {
            finished = None;
        }
        last_index = state.applied_index();
        if let Some(task) = state.find(id) {
            let has_finished = state.task_summary(task).is_some_and(|it| it.status.is_terminal());
            finished = has_finished.then(|| state.task_view(task)).flatten();
        }
    };
    drive(replay, true, |step| {
        observe(step.state, |last| last + 1);
        Ok(())
    })?;
    let state = replay.state().ok_or(ReplayError::NoStart)?;
    observe(state, |last| last);
    let position = Position::of(state);
    let Some(view) = state.find(id).and_then(|task| state.task_view(task)).or(finished) else {
        let hint = format!(
            "it did not exist yet, was deleted, or finished before entry {}; --task {} --trace \
             lists its changes, and --at with the index before a delete shows it",
            replay.report().ranges.last().map_or(0, |range| range.first.index) + 1,
            shell_quote(id)
        );
        let why = format!("task {id} was not found at {position}");
        return Err(Failure::new(code::NOT_FOUND, why).hint(hint));
    };
    out::note(&format!("as of {position}"));
    out.show(&views::task(view), tables::task)
}

fn write_backup(mut replay: Replay<'_>, file: &Path, out: &Printer) -> Result<(), Failure> {
    let check_new = || match file.symlink_metadata() {
        Ok(_) => Err(Failure::usage(format!("--out: {} already exists", file.display()))
            .hint("delete it or give another path")),
        Err(_) => Ok(()),
    };
    check_new()?;
    let writer = BackupWriter::new(file).map_err(|why| Failure::usage(format!("--out: {why}")))?;
    drive(&mut replay, true, |_| Ok(()))?;
    let report = replay.report().clone();
    note_problems(&report);
    if report.digests_different + report.consistency_failures > 0 {
        let why = "no backup was written, because the replayed state may be wrong";
        let hint = "use the version of DTask that wrote the log, or another node's directory";
        return Err(Failure::new(code::TASK_FAILED, why).hint(hint));
    }
    let backup = replay.into_backup()?;
    check_new()?;
    let written = writer.write(backup).map_err(|why| Failure::new(code::REFUSED, why))?;
    show::backup(file, &written, out)?;
    exit_status(&report)
}

/// Prints the summary if there is a difference, or if the replay could not reach the log's end.
fn note_problems(report: &Report) {
    if !report.findings.is_empty() || report.unreachable > 0 {
        out::note(&show::summary(report));
    } else if let Some(line) = show::left_out(report) {
        out::note(&line);
    }
}

fn exit_status(report: &Report) -> Result<(), Failure> {
    if report.findings.is_empty() { Ok(()) } else { Err(Failure::quiet(code::TASK_FAILED)) }
}

impl From<ReplayError> for Failure {
    fn from(error: ReplayError) -> Self {
        let hint = match &error {
            ReplayError::Io(_) | ReplayError::Unsupported(_) => "",
            ReplayError::Damaged { .. } => {
                "replay another node's directory, or avoid this file with --from or --at"
            }
            ReplayError::MixedLogs { .. } => {
                "the kept/ folder is from before a recovery; move it out of the data directory"
            }
            ReplayError::NoStart => "replay the directory of a node that has joined a cluster",
            ReplayError::OutOfRange { after: None, .. } => {
                "an idle cluster writes no entries; `--at end` selects the last one"
            }
            ReplayError::OutOfRange { .. } => {
                "another node may have kept that part; `serve --keep-log` sets how much is kept"
            }
            ReplayError::NoMembers(_) => "choose another point with --at, or another node",
        };
        Self::usage(error.to_string()).hint(hint)
    }
}
