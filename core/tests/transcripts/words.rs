//! Parses a transcript command's arguments into tasks, handshakes and reports.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::frame::{AttemptReport, Hello, Pipe};
use dtask_core::id::{InstanceId, Token};
use dtask_core::limits;
use dtask_core::spec::draft::{keywords, parse_keyword};
use dtask_core::spec::{
    AttemptOutcome, Backoff, DstFold, DstGap, Misfire, NewTask, Overlap, Profile, Recurrence,
    RecurrenceRule, RetryPolicy, Schedule, ScheduleDetails, TaskMetadata,
};
use dtask_core::time::Timestamp;

/// A parsed command line: positional words and `key=value` pairs.
pub(crate) struct CommandLine<'a> {
    pub(crate) plain: Vec<&'a str>,
    pairs: BTreeMap<&'a str, &'a str>,
}

impl<'a> CommandLine<'a> {
    pub(crate) fn new(line: &'a str) -> Self {
        let mut words = Self { plain: Vec::new(), pairs: BTreeMap::new() };
        for word in line.split_whitespace() {
            match word.split_once('=') {
                Some((key, value)) => {
                    words.pairs.insert(key, value);
                }
                None => words.plain.push(word),
            }
        }
        words
    }

    pub(crate) fn plain(&self, place: usize) -> &'a str {
        self.plain.get(place).unwrap_or_else(|| panic!("word {place} is missing"))
    }

    /// The pipe that the command names, which marks the output as attached.
    pub(crate) fn pipe(&self) -> Option<Pipe> {
        let named = |word| self.plain.contains(&word);
        let err = named("stderr").then_some(Pipe::Stderr);
        if named("stdout") { Some(Pipe::Stdout) } else { err }
    }

    pub(crate) fn pair(&self, key: &str) -> Option<&'a str> {
        self.pairs.get(key).copied()
    }

    pub(crate) fn number(&self, key: &str) -> Option<u64> {
        self.pair(key).map(|text| text.parse().expect("a number"))
    }

    pub(crate) fn millis(&self, key: &str) -> Option<u64> {
        self.pair(key).map(|text| span(text).as_millis() as u64)
    }

    /// The handshake that a `join` command describes.
    pub(crate) fn hello(&self, instance: InstanceId) -> Hello {
        let name = self.plain(1);
        let list = |key: &str| -> Vec<Box<str>> {
            let items = self.pair(key).map(|text| text.split(',').map(Into::into).collect());
            items.unwrap_or_default()
        };
        Hello {
            name: name.split('/').next().unwrap_or(name).into(),
            instance,
            slots: self.number("slots").unwrap_or(1) as u32,
            kinds: if self.pair("types").is_some() { list("types") } else { vec!["mail".into()] },
            queues: list("queues"),
            labels: Vec::new(),
            tokens: Vec::new(),
            draining: false,
            lease: limits::LEASE_TTL_MIN,
            durable: false,
            app: "".into(),
            urls: None,
        }
    }

    /// The report that `report WORKER TOKEN OUTCOME` describes.
    pub(crate) fn report(&self, now: Timestamp) -> AttemptReport {
        let outcome = match self.plain(3) {
            "ok" => AttemptOutcome::Succeeded,
            "fails" => AttemptOutcome::Failed,
            "interrupted" => AttemptOutcome::Interrupted,
            "cancelled" => AttemptOutcome::Cancelled,
            "timed_out" => AttemptOutcome::TimedOut,
            word => panic!("{word} is no outcome"),
        };
        AttemptReport {
            token: Token(self.plain(2).parse().expect("a token")),
            outcome,
            started_at: self.pair("started").is_none().then_some(now),
            finished_at: Some(now),
            exit_code: None,
            retryable: true,
            output: Default::default(),
            error: "".into(),
            tail: self.pair("tail").unwrap_or_default().as_bytes().to_vec().into(),
            again_after_ms: None,
            retry_after_ms: self.millis("retry_after"),
            retry_exactly: false,
            error_class: Default::default(),
            progress: None,
            not_started: self.pair("started") == Some("no"),
            saved: None,
            suspension: None,
        }
    }

    /// The task that a `submit` or a `change` describes.
    pub(crate) fn task(&self, began: Timestamp) -> NewTask {
        let id = self.plain(1);
        let recurring = |rule| {
            Schedule::Recurring(Box::new(Recurrence {
                rule,
                misfire: match self.pair("misfire") {
                    Some("skip") => Misfire::Skip,
                    _ => Misfire::FireOnce,
                },
                catch_up_ms: self.millis("catch_up").unwrap_or(86_400_000),
                overlap: match self.pair("overlap") {
                    Some(word) => {
                        parse_keyword("overlap", word, &keywords::OVERLAP).expect("a policy")
                    }
                    None => Overlap::Skip,
                },
                details: ScheduleDetails::default(),
            }))
        };
        let schedule = if let Some(due) = self.millis("due") {
            Schedule::At(began + Duration::from_millis(due))
        } else if let Some(period_ms) = self.millis("every") {
            recurring(RecurrenceRule::Every { period_ms, start: None })
        } else if let Some(expr) = self.pair("cron") {
            recurring(RecurrenceRule::Cron {
                expr: expr.replace('_', " ").into(),
                zone: self.pair("zone").unwrap_or("UTC").into(),
                gap: DstGap::Auto,
                fold: DstFold::Auto,
            })
        } else {
            Schedule::Now
        };
        NewTask {
            id: id.into(),
            name: "".into(),
            payload: self.pair("payload").unwrap_or_default().as_bytes().to_vec().into(),
            priority: self.number("priority").unwrap_or(5) as u8,
            schedule,
            profile: Profile {
                kind: self.pair("type").unwrap_or("mail").into(),
                queue: self.pair("queue").unwrap_or("default").into(),
                retry: RetryPolicy {
                    max_retries: self.number("retries").unwrap_or(3) as u16,
                    backoff: Backoff::Fixed,
                    backoff_base_ms: self.millis("backoff").unwrap_or(1_000),
                    backoff_max_ms: 600_000,
                    no_retry_exit: Vec::new(),
                },
                run_timeout_ms: self.millis("timeout").unwrap_or(86_400_000),
                key: "".into(),
                debounce: None,
                about: TaskMetadata::default(),
                conditions: dtask_core::spec::Conditions {
                    at_most_once: self.pair("delivery").is_some(),
                    ..Default::default()
                }
                .boxed(),
            },
            archived_upstreams: Vec::new(),
            absent_as_of: None,
            trace: dtask_core::spec::TraceContext::default(),
        }
    }
}

/// Parses a duration such as `250ms`, `10s`, `5m` or `2h`.
pub(crate) fn span(text: &str) -> Duration {
    let split = text.find(|c: char| !c.is_ascii_digit()).expect("a unit");
    let number: u64 = text[..split].parse().expect("a number");
    match &text[split..] {
        "ms" => Duration::from_millis(number),
        "s" => Duration::from_secs(number),
        "m" => Duration::from_secs(60 * number),
        "h" => Duration::from_secs(3_600 * number),
        unit => panic!("{unit} is no unit"),
    }
}
