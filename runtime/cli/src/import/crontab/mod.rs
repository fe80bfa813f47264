//! Converts crontabs of Vixie cron and cronie. Both have the same rules as DTask for the two day
//! fields and for daylight saving time.

mod ids;
mod line;
#[cfg(test)]
mod tests;

use std::mem::take;
use std::path::Path;

use dtask_client::api::exec::EXEC;
use dtask_proto::v1;
use serde_json::{Map, Value, json};

use self::line::Job;
use super::notes::Notes;
use super::report::{Entry, MISFIRE_NOTE, Report};
use super::{schedule, shell};
use crate::failure::Failure;

const HEADER: &str = "\
Written by `dtask import crontab`. These fields keep cron's behavior; remove one to get DTask's default:
  misfire: skip            a missed fire time never runs; by default the latest one runs late
  overlap: allow           a run starts while the previous one is running; by default it is skipped
  delivery: at_most_once   a run that fails or is cut off is not retried; by default it gets 3 retries";

const WORKER_NOTE: &str = "unlike under cron, a command runs on any one worker (`dtask work \
    --allow-exec`), as the worker's user, in its directory and with its PATH, HOME, LOGNAME and \
    USER. It is stopped after 24h unless you set `timeout`, and fails if its background work \
    outlasts `--child-grace`. Its output is stored (`dtask task logs ID`), not mailed";

const IDS_NOTE: &str = "an id is derived from the command, so give each crontab its own \
    `--prefix` if you import several. An id can differ from that of an earlier import: pass the \
    earlier output as `--keep-ids FILE` or apply with `--owner NAME --prune`; otherwise a job can \
    run twice";

/// Variables that configure cron itself. A command gets one only if it mentions the name.
const CRON_VARIABLES: [&str; 6] =
    ["CRON_TZ", "RANDOM_DELAY", "MAILTO", "MAILFROM", "CONTENT_TYPE", "CONTENT_TRANSFER_ENCODING"];
/// User names that are never the name of a program.
const OBVIOUS_USERS: [&str; 6] = ["root", "www-data", "nobody", "apache", "ubuntu", "ec2-user"];

#[derive(Debug, Default)]
pub(super) struct Options<'a> {
    /// The zone of entries that have no `CRON_TZ`.
    pub timezone: &'a str,
    /// Whether a user name precedes each command; `None` detects it from the entries.
    pub system: Option<bool>,
    /// Put in front of each derived id.
    pub prefix: &'a str,
    /// Tasks of an earlier import, whose ids are kept.
    pub previous: &'a [v1::TaskSpec],
}

/// Whether cron reads the file at this path as a system crontab.
pub(super) fn is_system_path(path: &Path) -> bool {
    let matches = |path: &Path| {
        path.ends_with("etc/crontab") || path.parent().is_some_and(|it| it.ends_with("cron.d"))
    };
    path != Path::new("-") && matches(&std::path::absolute(path).unwrap_or_default())
}

/// Fails if the text is not a crontab, or if the result is too large.
pub(super) fn import(text: &str, options: &Options<'_>) -> Result<Report, Failure> {
    let mut report = Report::new(HEADER, &[WORKER_NOTE, MISFIRE_NOTE]);
    if options.previous.is_empty() {
        report.notes.push(IDS_NOTE.to_owned());
    }
    let system = options.system.or_else(|| detect_system(text, &mut report.notes));
    let mut variables = Map::new();
    let mut comments = Vec::new();
    let mut identities = Vec::new();
    let (mut has_job, mut first_invalid) = (false, None);
    for (number, line) in (1_usize..).zip(text.lines().map(str::trim)) {
        if line.contains('\r') {
            let message = format!("line {number} contains a carriage return that does not end it");
            return Err(Failure::usage(message).hint("use one kind of line ending in the file"));
        }
        if let Some(comment) = line.strip_prefix('#') {
            comments.push(comment.trim().to_owned());
            continue;
        }
        let comments = take(&mut comments);
        if line.is_empty() {
            continue;
        }
        if let Some((name, value)) = line::variable(line) {
            variables.insert(name.to_owned(), value.into());
            continue;
        }
        let (mut notes, mut users) = (Vec::new(), Vec::new());
        let mut identity = ids::Identity::default();
        let task = if let Some(job) = Job::parse(line) {
            has_job = true;
            job.command(system, &mut notes).and_then(|command| {
                users.extend(command.user.map(str::to_owned));
                let is_unclear = |word: &&str| {
                    system.is_none() && command.user.is_none() && !shell::is_known_program(word)
                };
                if let Some(word) = job.user().filter(is_unclear) {
                    report.losses.possible_user.get_or_insert_with(|| word.to_owned());
                }
                identity = ids::Identity::new(&command, &comments);
                convert(&job, &command, &variables, options.timezone, &mut notes)
            })
        } else {
            first_invalid.get_or_insert(number);
            Err("the line is neither `NAME=value` nor five schedule fields and a command"
                .to_owned())
        };
        identities.push(identity);
        let entry = Entry::new(format!("line {number}"), task);
        let notes = Notes { texts: notes, ..Notes::default() };
        report.push(Entry { source: line.to_owned(), comments, notes, users, ..entry })?;
    }
    if let Some(number) = first_invalid.filter(|_| !has_job) {
        let message = format!("the input is not a crontab: line {number} is not a valid entry");
        return Err(Failure::usage(message)
            .hint("an entry has five schedule fields and a command, such as `30 2 * * * backup`"));
    }
    let unmatched = ids::assign(report.entries_mut(), &identities, options);
    if !unmatched.is_empty() {
        report.notes.push(format!(
            "these tasks of the `--keep-ids` file match no entry, and keep running until you delete \
             or prune them: {}",
            unmatched.join(", ")
        ));
    }
    Ok(report)
}

/// `Some(true)` if the entries show a system crontab, or `None` to examine each entry separately.
fn detect_system(text: &str, notes: &mut Vec<String>) -> Option<bool> {
    let users = || text.lines().filter_map(|line| Job::parse(line.trim())).map(|job| job.user());
    let obvious = users().flatten().find(|user| OBVIOUS_USERS.contains(user))?;
    if users().any(|user| user.is_none_or(shell::is_known_program)) {
        return None;
    }
    notes.push(format!(
        "the input is read as a system crontab (`--system`) because an entry names the user \
         {obvious}; pass `--no-system` if that is wrong"
    ));
    Some(true)
}

/// The task for an entry, without an id.
fn convert(
    job: &Job<'_>,
    command: &line::Command<'_>,
    variables: &Map<String, Value>,
    timezone: &str,
    notes: &mut Vec<String>,
) -> Result<v1::TaskSpec, String> {
    let variable = |name: &str| variables.get(name)?.as_str().filter(|value| !value.is_empty());
    let cron_expr = schedule::vixie(&job.schedule, &command.text, notes)?;
    if let Some(zone) = variable("CRON_TZ") {
        notes.push(format!(
            "CRON_TZ={zone} is imported as the time zone, as cronie reads it. The cron of Debian and \
             Ubuntu ignores CRON_TZ: if the crontab ran there, set `timezone` to that machine's zone"
        ));
    } else if let Some(zone) = variable("TZ").filter(|zone| *zone != timezone) {
        notes.push(format!(
            "TZ={zone} applies only to the command, as in cron. The schedule uses {timezone}; pass \
             `--timezone` to change that"
        ));
    }
    if let Some(recipient) = variable("MAILTO") {
        notes.push(format!(
            "MAILTO={recipient} is not carried over: DTask sends no mail. Use `notify: {{failure: \
             URL}}` instead"
        ));
    }
    for name in ["MAILFROM", "CONTENT_TYPE", "CONTENT_TRANSFER_ENCODING"] {
        if variable(name).is_some() {
            notes.push(format!("{name} is not carried over: DTask sends no mail"));
        }
    }
    if variable("LOGNAME").is_some() {
        notes.push("LOGNAME is not carried over: cron does not let a crontab set it".to_owned());
    }
    let jitter = variable("RANDOM_DELAY").and_then(|minutes| random_delay(minutes, notes));

    let shell = variable("SHELL").unwrap_or("/bin/sh");
    let argv = [shell, "-c", &command.text].map(str::to_owned);
    if command.text.contains("&>") && shell == "/bin/sh" {
        notes.push(
            "where /bin/sh is dash, `&>` starts the command in the background; write `> FILE 2>&1` \
             instead"
                .to_owned(),
        );
    }
    let mut env = variables.clone();
    env.retain(|name, _| {
        name != "LOGNAME" && (!CRON_VARIABLES.contains(&&**name) || command.text.contains(name))
    });
    env.insert("SHELL".to_owned(), shell.into());
    let mut payload = json!({"argv": argv, "env": env});
    if let Some(home) = variable("HOME") {
        payload["cwd"] = home.into();
    }
    if let Some(stdin) = &command.stdin {
        payload["stdin"] = stdin.as_str().into();
    }
    let overlap = if command.single_instance { v1::Overlap::Skip } else { v1::Overlap::Allow };
    Ok(v1::TaskSpec {
        r#type: EXEC.to_owned(),
        payload: payload.to_string().into(),
        cron_expr,
        timezone: variable("CRON_TZ").unwrap_or(timezone).to_owned(),
        jitter,
        misfire: v1::Misfire::Skip.into(),
        overlap: overlap.into(),
        max_retries: Some(0),
        ..v1::TaskSpec::default()
    })
}

/// The jitter in milliseconds for cronie's `RANDOM_DELAY`.
fn random_delay(minutes: &str, notes: &mut Vec<String>) -> Option<i64> {
    match minutes.parse::<i64>() {
        Ok(0) => None,
        Ok(minutes @ 1..=1_440) => {
            notes.push(
                "RANDOM_DELAY is imported as `jitter`, which picks a new delay for each run. The \
                 cron of Debian and Ubuntu ignores RANDOM_DELAY"
                    .to_owned(),
            );
            Some(minutes * 60_000)
        }
        _ => {
            notes.push("RANDOM_DELAY is not carried over: it must be 0 to 1440 minutes".to_owned());
            None
        }
    }
}
