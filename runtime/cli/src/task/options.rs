//! The options that define a task, shared by `dtask submit`, `dtask run` and `dtask task update`.

use std::path::Path;

use bytes::Bytes;
use clap::Args;
use dtask_client::api::combinations;
use dtask_core::limits;
use dtask_core::spec::text::{parse_end_time, parse_time};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert;
use serde_json::{Map, Value};

use super::parse::{duration_ms, enum_value, number, parse_ms};
use super::policies::PolicyOptions;
use crate::calendars::CalendarOptions;
use crate::cron;
use crate::failure::Failure;
use crate::files::input;
use crate::help::SCHEDULE;
use crate::show::pitfalls;

/// The options that define a task, of `submit` and `run`.
#[derive(Args, Clone, Debug)]
pub(crate) struct TaskOptions {
    /// Task id (default: a new UUID). Submitting the same task again with the same id does not
    /// create a duplicate until 1 hour after it finishes. With about the same --in, the task keeps
    /// its first due time
    #[arg(long)]
    pub id: Option<String>,
    #[command(flatten)]
    pub what: SpecOptions,
}

/// The options that say what can be changed later, too.
#[derive(Args, Clone, Debug)]
pub(crate) struct SpecOptions {
    /// Queue for the task's runs (default: the queue named `default`)
    #[arg(long, help_heading = "Queueing")]
    pub queue: Option<String>,
    /// Concurrency key, such as a customer id. Runs with the same queue and key execute one at a
    /// time, unless `dtask queue limit --per-key` allows more
    #[arg(long, help_heading = "Queueing")]
    pub key: Option<String>,
    /// Priority within the queue, where 9 runs first [default: 5]
    #[arg(long, value_name = "0..9", allow_negative_numbers = true, help_heading = "Queueing")]
    pub priority: Option<String>,
    #[command(flatten)]
    pub schedule: ScheduleOptions,
    #[command(flatten)]
    pub retry: RetryOptions,
    #[command(flatten)]
    pub policies: PolicyOptions,
    /// Display name (default: the task id)
    #[arg(long, help_heading = "Metadata and retention")]
    pub name: Option<String>,
    /// Team or person that owns the task, for filtering
    #[arg(long, help_heading = "Metadata and retention")]
    pub owner: Option<String>,
    /// Tag for filtering (repeatable)
    #[arg(long, value_name = "NAME=VALUE", help_heading = "Metadata and retention")]
    pub tag: Vec<String>,
    /// Set an environment variable for the command (repeatable). Anyone who can read the task sees
    /// the value
    #[arg(
        long,
        value_name = "NAME=VALUE",
        requires = "command",
        help_heading = "Command environment"
    )]
    pub env: Vec<String>,
    /// Set an environment variable to a secret that the worker looks up by name (repeatable).
    /// Without =SECRET, the secret has the variable's name
    #[arg(
        long,
        value_name = "NAME[=SECRET]",
        requires = "command",
        help_heading = "Command environment"
    )]
    pub secret_env: Vec<String>,
    /// Working directory of the command on the worker
    #[arg(long, value_name = "DIR", requires = "command", help_heading = "Command environment")]
    pub cwd: Option<String>,
}

/// The options that say when a task runs.
#[derive(Args, Clone, Debug)]
pub(crate) struct ScheduleOptions {
    /// Run once at this time. A time without a UTC offset needs --timezone
    #[arg(long, value_name = "TIME", group = "when", help_heading = SCHEDULE)]
    pub at: Option<String>,
    /// Run once after this delay
    #[arg(long, value_name = "DURATION", group = "when", help_heading = SCHEDULE)]
    pub r#in: Option<String>,
    /// Run on a cron schedule with 5 fields, 6 (seconds first) or 7 (year last). Separate multiple
    /// expressions with `;`
    #[arg(
        long,
        value_name = "EXPR",
        group = "when",
        allow_hyphen_values = true,
        help_heading = SCHEDULE
    )]
    pub cron: Option<String>,
    /// IANA time zone for --cron (default: UTC) and for times without a UTC offset
    #[arg(long, value_name = "ZONE", help_heading = SCHEDULE)]
    pub timezone: Option<String>,
    /// Run repeatedly at this interval
    #[arg(long, value_name = "DURATION", group = "when", help_heading = SCHEDULE)]
    pub every: Option<String>,
    /// Measure --every from the previous fire time (start) or from the end of the previous run
    /// (finish) [default: start]
    #[arg(long = "from", value_name = "RULE", help_heading = SCHEDULE)]
    pub every_from: Option<String>,
    /// Start the schedule at this time. With --every, this is the first fire time
    #[arg(long, value_name = "TIME", help_heading = SCHEDULE)]
    pub starts_at: Option<String>,
    /// End the schedule at this time. A date without a time includes that whole day
    #[arg(long, value_name = "TIME", help_heading = SCHEDULE)]
    pub ends_at: Option<String>,
    /// Dates on which --cron does not fire, comma-separated: 2026-12-25, or 12-25 for every year
    #[arg(long, value_name = "DATE", value_delimiter = ',', help_heading = SCHEDULE)]
    pub except: Vec<String>,
    #[command(flatten)]
    pub calendar: CalendarOptions,
    /// Delay each run by a random time of up to this duration
    #[arg(long, value_name = "DURATION", help_heading = SCHEDULE)]
    pub jitter: Option<String>,
    /// End the schedule after this many runs
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = SCHEDULE)]
    pub max_runs: Option<String>,
    /// Pause the schedule after this many consecutive failed runs
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = SCHEDULE)]
    pub pause_after_failures: Option<String>,
    /// Policy for fire times that a daylight saving change skips: skip, next (fire when the gap
    /// ends), or auto (skip if the minute or hour field starts with `*`, otherwise next) [default:
    /// auto]
    #[arg(long, value_name = "RULE", help_heading = SCHEDULE)]
    pub dst_gap: Option<String>,
    /// Policy for fire times that a daylight saving change repeats: first, second, both, or auto
    /// (both if the minute or hour field starts with `*`, otherwise first) [default: auto]
    #[arg(long, value_name = "RULE", help_heading = SCHEDULE)]
    pub dst_fold: Option<String>,
    /// Policy for fire times missed during an outage: skip, fire-once (run the latest) or fire-all
    /// (run up to 100) [default: fire-once]
    #[arg(long, value_name = "RULE", help_heading = SCHEDULE)]
    pub misfire: Option<String>,
    /// Never run a missed fire time that is older than this [default: no limit; 24h with fire-all]
    #[arg(long, value_name = "DURATION", help_heading = SCHEDULE)]
    pub catch_up: Option<String>,
    /// Policy when a schedule fires while an earlier run is unfinished: allow, skip, buffer-one,
    /// buffer-latest, buffer-all, cancel-running or terminate-running (default: skip, or buffer-all
    /// with --misfire fire-all). For one-off tasks with --key, buffer-one skips this task if
    /// another with the key is waiting, and buffer-latest replaces the waiting one (debounce). See
    /// docs/reference/cron.md
    #[arg(long, value_name = "RULE", help_heading = SCHEDULE)]
    pub overlap: Option<String>,
    /// Maximum debounce delay, counted from the first task of a burst (requires --key and --overlap
    /// buffer-latest)
    #[arg(long, value_name = "DURATION", help_heading = SCHEDULE)]
    pub postpone_max: Option<String>,
}

impl ScheduleOptions {
    /// The flag of the first schedule option that is set.
    pub(crate) fn first_given(&self) -> Option<&'static str> {
        [
            ("--at", &self.at),
            ("--in", &self.r#in),
            ("--every", &self.every),
            ("--from", &self.every_from),
            ("--starts-at", &self.starts_at),
            ("--ends-at", &self.ends_at),
            ("--jitter", &self.jitter),
            ("--max-runs", &self.max_runs),
            ("--pause-after-failures", &self.pause_after_failures),
            ("--cron", &self.cron),
            ("--timezone", &self.timezone),
            ("--dst-gap", &self.dst_gap),
            ("--dst-fold", &self.dst_fold),
            ("--misfire", &self.misfire),
            ("--catch-up", &self.catch_up),
            ("--overlap", &self.overlap),
            ("--postpone-max", &self.postpone_max),
        ]
        .into_iter()
        .find(|(_, given)| given.is_some())
        .map(|(name, _)| name)
        .or((!self.except.is_empty()).then_some("--except"))
        .or(self.calendar.first_given())
    }
}

/// The options that say what follows a failure.
#[derive(Args, Clone, Debug)]
pub(crate) struct RetryOptions {
    /// Maximum number of retries after the first attempt (default: 3, but 0 for `dtask run` and
    /// with --delivery at-most-once)
    #[arg(
        long,
        value_name = "N",
        allow_negative_numbers = true,
        help_heading = "Retries and timeouts"
    )]
    pub max_retries: Option<String>,
    /// Delay between retries: fixed or exponential [default: exponential]
    #[arg(long, value_name = "RULE", help_heading = "Retries and timeouts")]
    pub backoff: Option<String>,
    /// Delay before the first retry [default: 1s]
    #[arg(long, value_name = "DURATION", help_heading = "Retries and timeouts")]
    pub backoff_base: Option<String>,
    /// Maximum delay between retries (default: 10m, or --backoff-base if that is longer)
    #[arg(long, value_name = "DURATION", help_heading = "Retries and timeouts")]
    pub backoff_max: Option<String>,
    /// Exit codes that fail the run without a retry, comma-separated. Use -N for signal N
    #[arg(
        long,
        value_name = "CODE",
        value_delimiter = ',',
        allow_hyphen_values = true,
        help_heading = "Retries and timeouts"
    )]
    pub no_retry_exit: Vec<i32>,
    /// Time limit for each attempt [default: 24h]
    #[arg(long, value_name = "DURATION", help_heading = "Retries and timeouts")]
    pub timeout: Option<String>,
}

impl TaskOptions {
    /// Builds and validates the spec, generating an id if none is given. `--in` counts from `now`.
    pub(crate) fn spec(
        &self,
        kind: &str,
        payload: Bytes,
        now: Timestamp,
    ) -> Result<v1::TaskSpec, Failure> {
        let id = self.id.clone().unwrap_or_else(|| uuid::Uuid::now_v7().to_string());
        let (r#type, id_generated) = (kind.to_owned(), self.id.is_none());
        let spec = v1::TaskSpec { id, id_generated, r#type, payload, ..self.what.spec(now)? };
        // The node validates again. Checking here reports mistakes without a cluster.
        convert::spec::new_task(spec.clone(), String::new)?;
        convert::new_payload::check(&spec, None)?;
        pitfalls::refuse_literal_secrets(&spec)?;
        self.what.refuse_ignored(&spec, false)?;
        Ok(spec)
    }
}

impl SpecOptions {
    /// Parses the options into a spec without an id, type or payload. `--in` counts from `now`.
    pub(crate) fn spec(&self, now: Timestamp) -> Result<v1::TaskSpec, Failure> {
        let when = &self.schedule;
        let retry = &self.retry;
        let zone = when.timezone.as_deref();
        let at = match (&when.at, &when.r#in) {
            (Some(at), _) => Some(parse_time("at", at, zone)?.as_micros()),
            (None, Some(span)) => {
                let span = parse_ms("in", span)?;
                Some(now.plus_micros(span.saturating_mul(1_000)).as_micros())
            }
            (None, None) => None,
        };
        let starts_at = when.starts_at.as_ref().map(|text| parse_time("starts_at", text, zone));
        let ends_at = when.ends_at.as_ref().map(|text| parse_end_time("ends_at", text, zone));
        if let Some(expr) = &when.cron {
            cron::syntax::check(expr)?;
        }
        let is_zone_used_up = when.every.is_some() && self.has_local_time();
        let spec = v1::TaskSpec {
            name: self.name.clone().unwrap_or_default(),
            queue: self.queue.clone().unwrap_or_default(),
            priority: number("priority", self.priority.as_deref(), limits::PRIORITY_MAX.into())?,
            at,
            every: duration_ms("every", when.every.as_ref())?,
            every_from: enum_value::<v1::EveryFrom>("every_from", when.every_from.as_ref())?,
            starts_at: starts_at.transpose()?.map(Timestamp::as_micros),
            ends_at: ends_at.transpose()?.map(Timestamp::as_micros),
            except: when.except.clone(),
            jitter: duration_ms("jitter", when.jitter.as_ref())?,
            max_runs: number("max_runs", when.max_runs.as_deref(), u32::MAX)?,
            pause_after_failures: {
                let text = when.pause_after_failures.as_deref();
                number("pause_after_failures", text, u32::MAX)?
            },
            cron_expr: when.cron.clone().unwrap_or_default(),
            timezone: zone.filter(|_| !is_zone_used_up).unwrap_or_default().to_owned(),
            dst_gap: enum_value::<v1::DstGap>("dst_gap", when.dst_gap.as_ref())?,
            dst_fold: enum_value::<v1::DstFold>("dst_fold", when.dst_fold.as_ref())?,
            misfire: enum_value::<v1::Misfire>("misfire", when.misfire.as_ref())?,
            catch_up: duration_ms("catch_up", when.catch_up.as_ref())?,
            overlap: enum_value::<v1::Overlap>("overlap", when.overlap.as_ref())?,
            postpone_max: duration_ms("postpone_max", when.postpone_max.as_ref())?,
            max_retries: {
                let max = limits::RETRIES_MAX.into();
                number("max_retries", retry.max_retries.as_deref(), max)?
            },
            backoff: enum_value::<v1::Backoff>("backoff", retry.backoff.as_ref())?,
            backoff_base: duration_ms("backoff_base", retry.backoff_base.as_ref())?,
            backoff_max: duration_ms("backoff_max", retry.backoff_max.as_ref())?,
            no_retry_exit: retry.no_retry_exit.clone(),
            timeout: duration_ms("timeout", retry.timeout.as_ref())?,
            key: self.key.clone().unwrap_or_default(),
            owner: self.owner.clone().unwrap_or_default(),
            tags: self
                .tag
                .iter()
                .map(|tag| convert::spec::tag("tag", tag))
                .collect::<Result<_, _>>()?,
            ..when.calendar.add_to(self.policies.spec()?)?
        };
        combinations::check_part(&spec, "")?;
        Ok(spec)
    }

    /// Whether `--timezone` is needed to read the start or end of a schedule. That is its only use
    /// with an interval.
    pub(super) fn has_local_time(&self) -> bool {
        let times = [&self.schedule.starts_at, &self.schedule.ends_at];
        times.into_iter().flatten().any(|text| parse_time("", text, None).is_err())
    }

    /// The fields given as an empty string, as in `--owner ''`, which an update resets.
    pub(super) fn emptied(&self) -> impl Iterator<Item = &'static str> {
        let given = [("name", &self.name), ("owner", &self.owner), ("key", &self.key)];
        given.into_iter().filter(|(_, text)| text.as_deref() == Some("")).map(|(name, _)| name)
    }

    /// Refuses an option that `spec` would ignore: one whose value is empty, as an unset shell
    /// variable leaves it, or a time zone without a schedule. With `is_update`, an empty `--key` or
    /// `--owner` is deliberate: it clears the field.
    pub(super) fn refuse_ignored(
        &self,
        spec: &v1::TaskSpec,
        is_update: bool,
    ) -> Result<(), Failure> {
        let mut given = vec![("--timezone", &self.schedule.timezone), ("--queue", &self.queue)];
        if !is_update {
            given.extend([("--key", &self.key), ("--owner", &self.owner)]);
        }
        if let Some((option, _)) = given.iter().find(|(_, value)| value.as_deref() == Some("")) {
            return Err(Failure::usage(format!("{option} is empty"))
                .hint("pass a value, or omit the option"));
        }
        // An update starts from the stored task, which always has a zone.
        if !is_update || self.schedule.timezone.is_some() {
            pitfalls::refuse_ignored_zone(spec)?;
        }
        Ok(())
    }

    /// The flag of the first option that is set and applies only to a command.
    pub(crate) fn command_only_option(&self) -> Option<&'static str> {
        let given = [
            ("--env", !self.env.is_empty()),
            ("--secret-env", !self.secret_env.is_empty()),
            ("--cwd", self.cwd.is_some()),
        ];
        given.into_iter().find(|(_, given)| *given).map(|(name, _)| name)
    }

    pub(crate) fn exec_payload(&self, argv: &[String]) -> Result<Map<String, Value>, Failure> {
        let mut payload = Map::new();
        payload.insert("argv".to_owned(), argv.into());
        if !self.env.is_empty() {
            let mut env = Map::new();
            for variable in &self.env {
                let (name, value) = variable.split_once('=').ok_or_else(|| {
                    Failure::usage(format!("--env: `{variable}` has no value"))
                        .hint("use NAME=VALUE")
                })?;
                env.insert(name.to_owned(), value.into());
            }
            payload.insert("env".to_owned(), env.into());
        }
        if !self.secret_env.is_empty() {
            let is_variable =
                |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            // Shells drop variables with other names.
            if let Some(name) =
                self.secret_env.iter().find(|it| !it.contains('=') && !is_variable(it))
            {
                return Err(Failure::usage(format!(
                    "--secret-env: `{name}` cannot be a variable's name"
                ))
                .hint(format!("name the variable too, as in --secret-env PASSWORD={name}")));
            }
            let pairs = self.secret_env.iter().map(|it| it.split_once('=').unwrap_or((it, it)));
            payload.insert("secret_env".to_owned(), pairs.collect());
        }
        if let Some(cwd) = &self.cwd {
            payload.insert("cwd".to_owned(), cwd.as_str().into());
        }
        Ok(payload)
    }
}

/// Reads a payload argument: literal text, `@FILE`, or `-` for standard input.
pub(crate) fn payload(text: &str) -> Result<Bytes, Failure> {
    value("--payload", "payload", text)
}

/// Reads an argument like a payload. Messages call the argument `option`, and its content `noun`.
pub(crate) fn value(option: &str, noun: &str, text: &str) -> Result<Bytes, Failure> {
    let path = match (text, text.strip_prefix('@')) {
        ("-", _) => text,
        (_, Some(path)) => path,
        (text, None) => return Ok(Bytes::copy_from_slice(text.as_bytes())),
    };
    let bytes = read(option, path)?;
    if bytes.is_empty() {
        let name = input::name_of(Path::new(path));
        return Err(Failure::usage(format!("{option}: {name} is empty"))
            .hint(format!("for an empty {noun}, pass '' instead")));
    }
    Ok(bytes.into())
}

/// Reads the file that an option names, or standard input for `-`, up to the size of a payload.
pub(crate) fn read(option: &str, path: &str) -> Result<Vec<u8>, Failure> {
    input::read_bytes(Path::new(path), limits::PAYLOAD_BYTES_MAX)
        .map_err(|error| Failure::usage(format!("{option}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_file_is_sent_unchanged() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let read = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).expect("it is written");
            payload(&format!("@{}", file.path().display()))
        };
        for kept in [&b"\xef\xbb\xbf{\"n\": 1}\r\n"[..], b"\xff\xfe1\0", b"caf\xe9\r"] {
            assert_eq!(read(kept).expect("any bytes"), kept);
        }
        let large = read(&vec![0; limits::PAYLOAD_BYTES_MAX + 1]).expect_err("it is too large");
        assert!(large.message.contains("limit of 1 MiB"), "{large}");
    }
}
