//! Passes an input of the table in `cases.rs` to the function of `core` that validates it.

use std::collections::BTreeMap;
use std::str::FromStr;

use bytes::Bytes;
use dtask_core::frame::{Assignment, AttemptReport, LeaderFrame, Progress, WorkerFrame};
use dtask_core::id::Token;
use dtask_core::spec::cron::{CronSchedule, explain};
use dtask_core::spec::keywords::{MISFIRE, OVERLAP, parse_keyword};
use dtask_core::spec::text::*;
use dtask_core::spec::workflows::steps::{self, StepTask, WorkflowStep};
use dtask_core::spec::{
    AttemptOutcome, ConditionsDraft, DstFold, DstGap, FieldError, HooksDraft, NewTask, OnFailure,
    Quotas, QuotasDraft, Rate, SettingsDraft, TaskDraft, codec,
};
use dtask_core::state::command::{Command, entry::EntryBuilder, entry::EntryRef};
use dtask_core::time::Timestamp;
use dtask_core::wire::worker::*;
use dtask_core::{cursor::Cursor, member::FeatureLevels};

use crate::world::{pressure::rig::hello, restored::report};

/// The values of an input by name, each also split into a list.
struct Input<'a>(BTreeMap<&'a str, (String, Vec<String>)>);

/// Returns the accepted value as text, or the message of the refusal. Panics if an accepted value
/// does not survive its encoding.
pub(super) fn evaluate(input: &str) -> Result<String, String> {
    let values = input.split('&').filter_map(|it| it.split_once('=')).map(|(name, value)| {
        let value = expand(value);
        let items = value.split(',').filter(|it| !it.is_empty()).map(String::from).collect();
        (name, (value, items))
    });
    let input = Input(values.collect());
    let (zone, show) = (input.get("timezone"), |it: Timestamp| it.to_string());
    let in_units = |ms| format!("{ms} ms is {}.", format_duration_ms(ms));
    let first = input.0.iter().find(|(name, _)| !["timezone", "from", "dst_gap"].contains(name));
    let result = match (input.get("of"), first.map(|(name, value)| (*name, &*value.0))) {
        (Some("settings"), _) => input.settings(),
        (Some("steps"), _) => input.steps(),
        (Some(frame), _) => return input.frame(frame).map_err(|error| error.to_string()),
        (_, Some(("rate", it))) => Rate::parse("rate", it).map(|it| it.to_string()),
        (_, Some(("duration", it))) => parse_duration_ms("duration", it).map(in_units),
        (_, Some(("time", it))) => parse_time("time", it, zone).map(show),
        (_, Some(("end", it))) => parse_end_time("time", it, zone).map(show),
        (_, Some(("error", it))) => Ok(format!("<{}>", dtask_core::api::pattern(it))),
        (_, Some(("shell", it))) => Ok(format!("<{}>", shell_operand(it))),
        (_, Some(("json", it))) => Ok(JsonString(it).to_string()),
        (_, Some(("explain", it))) => explain(it).map_err(FieldError::from),
        (_, Some(("fires", it))) => input.fires(it),
        _ => input.task().map(|it| format!("{:?}", NewTask { payload: Bytes::new(), ..it })),
    };
    result.map_err(|error| error.to_string())
}

fn expand(value: &str) -> String {
    let Some((stem, rest)) = value.split_once('×') else { return value.into() };
    let back = rest.trim_start_matches(|it: char| it.is_ascii_digit());
    let count: usize = rest[..rest.len() - back.len()].parse().expect("a count follows the sign");
    if stem.contains('%') {
        return (0..count).map(|index| stem.replace('%', &format!("{index:03}")) + ",").collect();
    }
    let (front, last) = stem.split_at(stem.floor_char_boundary(stem.len() - 1));
    [front, &last.repeat(count), &expand(back)].concat()
}

impl Input<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|it| &*it.0)
    }

    fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or("")
    }

    fn bytes(&self, name: &str) -> Bytes {
        Bytes::copy_from_slice(self.text(name).as_bytes())
    }

    fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.parse().ok()
    }

    fn list(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], |it| &it.1)
    }

    fn pairs(&self, name: &str) -> Vec<(&str, &str)> {
        self.list(name).iter().map(|it| it.split_once(':').unwrap_or((it, ""))).collect()
    }

    fn task(&self) -> Result<NewTask, FieldError> {
        let time = |name| self.number(name).map(Timestamp::from_micros);
        let exits: Vec<i32> = self.list("no_retry_exit").iter().flat_map(|it| it.parse()).collect();
        let overlap = self.get("overlap").map(|it| parse_keyword("overlap", it, &OVERLAP));
        let misfire = self.get("misfire").map(|it| parse_keyword("misfire", it, &MISFIRE));
        let draft = TaskDraft {
            id: self.get("id").unwrap_or("a"),
            name: self.text("name"),
            kind: self.get("type").unwrap_or("exec"),
            queue: self.text("queue"),
            payload: self.bytes("payload"),
            priority: self.number("priority"),
            at: time("at"),
            every_ms: self.number("every"),
            starts_at: time("starts_at"),
            ends_at: time("ends_at"),
            except: self.list("except"),
            max_runs: self.number("max_runs"),
            from_finish: self.get("every_from").map(|_| true),
            cron: self.get("cron"),
            timezone: self.get("timezone"),
            dst_gap: self.get("dst_gap").map(|_| DstGap::Skip),
            misfire: misfire.transpose()?,
            overlap: overlap.transpose()?,
            postpone_max_ms: self.number("postpone_max"),
            max_retries: self.number("max_retries"),
            backoff_base_ms: self.number("backoff_base"),
            backoff_max_ms: self.number("backoff_max"),
            no_retry_exit: &exits,
            run_timeout_ms: self.number("timeout"),
            key: self.text("key"),
            owner: self.text("owner"),
            tags: self.pairs("tags"),
            traceparent: self.text("traceparent"),
            tracestate: self.text("tracestate"),
            conditions: ConditionsDraft {
                unique: self.text("unique"),
                unique_for_ms: self.number("unique_for"),
                hooks: HooksDraft {
                    on_finish: self.text("on_finish"),
                    on_failure: self.text("failure_hook"),
                    queue: self.text("hook_queue"),
                },
                hook_retries: self.number("hook_retries"),
                lost_retries: self.number("lost_retries"),
                queue_timeout_ms: self.number("queue_timeout"),
                deadline_ms: self.number("deadline"),
                at_most_once: self.get("at_most_once").is_some(),
                require: self.pairs("require"),
                prefer: self.pairs("prefer"),
                slots: self.number("slots"),
                broadcast: self.get("broadcast").is_some(),
                durable: self.get("durable").is_some(),
                after: self.list("after"),
                on_failure: self.get("on_failure").map(|_| OnFailure::Run),
                notify: self.pairs("notify"),
                late_after_ms: self.number("late_after"),
                retain_ms: self.number("retain"),
            },
            ..TaskDraft::default()
        };
        let task = draft.check().map_err(|mut errors| errors.remove(0))?;
        let (mut profile, mut rule) = (Vec::new(), Vec::new());
        codec::put_profile(&mut profile, &task.profile);
        assert_eq!(codec::read_profile(&profile).as_ref(), Ok(&task.profile));
        if let dtask_core::spec::Schedule::Recurring(own) = &task.schedule {
            codec::put_recurrence(&mut rule, own);
            assert_eq!(codec::read_recurrence(&mut Cursor::new(&rule)).as_ref(), Ok(&**own));
        }
        Ok(task)
    }

    /// `configured` lists the namespaces that already have a quota.
    fn settings(&self) -> Result<String, FieldError> {
        let quotas = self.pairs("quotas").into_iter().map(|it| (it.0, it.1.parse().unwrap_or(0)));
        let draft = SettingsDraft {
            notify: self.pairs("notify"),
            late_after_ms: self.number("late_after"),
            node_fault_after_ms: self.number("node_fault_after"),
            ui_url: self.text("ui_url"),
            retain_ms: self.number("retain"),
            retain_existing: self.get("retain_existing").is_some(),
            trouble_after_ms: self.number("trouble_after"),
            retain_failed_ms: self.number("retain_failed"),
            retain_audit_ms: self.number("retain_audit"),
            reset: self.list("reset"),
            quotas: QuotasDraft {
                live_tasks_max: self.number("live_tasks_max"),
                namespace_quotas: quotas.collect(),
                strict_dedup: self.list("strict_dedup").iter().map(String::as_str).collect(),
                ..QuotasDraft::default()
            },
        };
        let update = draft.check()?;
        let own = self.list("configured").iter().map(|name| (name.as_str().into(), 1 << 20));
        let before = Quotas { namespace_quotas: own.collect(), ..Quotas::INITIAL };
        before.updated(&update.quotas).ok_or(FieldError::invalid("namespace_quotas", "", ""))?;
        let command = Command::Settings(Box::new(update));
        let mut entry = EntryBuilder::new(FeatureLevels::SUPPORTED.max, Timestamp::default());
        entry.push(&command);
        let entry = entry.finish();
        let stored = EntryRef::parse(&entry).ok().and_then(|it| it.commands().next()?.ok());
        assert_eq!(stored.as_ref(), Some(&command));
        Ok(format!("{command:?}"))
    }

    /// A step is `name` or `name:upstream`. Each of `joins` depends on all of `steps`.
    fn steps(&self) -> Result<String, FieldError> {
        let (NewTask { profile, payload, .. }, plain) = (self.task()?, self.pairs("steps"));
        let work = StepTask { priority: 9, profile, payload, reused_result: None };
        let step = |name: &str, after: Vec<&str>| {
            let after = after.into_iter().filter(|it| !it.is_empty()).map(Box::from).collect();
            let (on_failure, work) = (OnFailure::Skip, work.clone());
            WorkflowStep { name: name.into(), after, on_failure, work }
        };
        let mut all: Vec<_> = plain.iter().map(|it| step(it.0, vec![it.1])).collect();
        let names = Vec::from_iter(plain.iter().map(|it| it.0));
        all.extend(self.list("joins").iter().map(|name| step(name, names.clone())));
        let stored = steps::read(&steps::table(&all)?).expect("an accepted table can be read");
        Ok(format!("{:?}", Vec::from_iter(stored.iter().map(|it| (&it.name, it.after.first())))))
    }

    /// How daylight saving time in Paris affects the next 2 fire times.
    fn fires(&self, expression: &str) -> Result<String, FieldError> {
        let gap = self.get("dst_gap").map_or(DstGap::Auto, |_| DstGap::Skip);
        let schedule = CronSchedule::parse(expression, "Europe/Paris", gap, DstFold::Auto)?;
        let fires = schedule.annotated(parse_time("from", self.text("from"), None)?);
        Ok(format!("{:?}", Vec::from_iter(fires.take(2).map(|it| it.mark))))
    }

    /// Sends a frame with `count` items. For a report, returns its outcome and sizes.
    fn frame(&self, kind: &str) -> Result<String, FrameError> {
        let token = Token(self.number("token").unwrap_or(1));
        let (count, data) = (self.number("count").unwrap_or(1), self.bytes("data"));
        let send = |it| decode_leader_frame(encode_leader_frame(it)).map(|_| String::new());
        let one = Assignment { token, kind: "a".into(), payload: data.clone(), ..<_>::default() };
        let mut sent = AttemptReport { outcome: AttemptOutcome::TimedOut, ..report(&one) };
        (sent.output, sent.error, sent.retryable) = (data.clone(), self.text("error").into(), true);
        (sent.tail, sent.saved) = (self.bytes("tail"), Some(self.bytes("saved")));
        let mut hello = hello(1, self.number("slots").unwrap_or(1));
        hello.labels = self.list("labels").iter().map(|it| it.as_str().into()).collect();
        let frame = match kind {
            "open" => return send(LeaderFrame::Open(vec![one; count])),
            "ack" => return send(LeaderFrame::Acknowledged(vec![(token, Token(5)); count])),
            "heartbeat" => WorkerFrame::Heartbeat { seq: 1, tokens: vec![token; count] },
            "started" => WorkerFrame::Started(vec![(token, Timestamp::default()); count]),
            "progress" => WorkerFrame::Progress(vec![(token, Progress::new(0, "")); count]),
            "save" => WorkerFrame::Save { token, data },
            "output" => WorkerFrame::Output { token, offset: 0, data, end: false, attached: None },
            "report" => WorkerFrame::Reports(vec![sent.clone(); count]),
            _ => WorkerFrame::Hello(hello),
        };
        let (_, frame) = decode_worker_frame(encode_worker_frame(None, frame))?;
        let WorkerFrame::Reports(all) = frame else { return Ok(String::new()) };
        let AttemptReport { outcome, retryable, output, error, tail, saved, .. } = &all[0];
        let sizes = [output.len(), error.len(), tail.len(), saved.as_ref().map_or(0, Bytes::len)];
        Ok(format!("{outcome:?} {retryable} {sizes:?} {error:.20}"))
    }
}
