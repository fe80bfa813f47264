//! Tests of `dtask forecast` with model files, which need no cluster.

use clap::Parser;
use tempfile::TempDir;

use super::*;

/// On a Monday, `reindex` takes one of the 2 slots from 02:00 to 03:00.
const MODEL: &str = "\
workers:
- {name: w1, slots: 1, types: [exec, resize]}
- {name: w2, slots: 1, types: [exec]}
schedules:
- {id: reindex, cron_expr: 0 2 * * *, type: exec, owner: ops}
- id: report
  cron_expr: 30 2 * * *
  type: exec
  queue: reports
durations:
  reindex: 1h
  report: [10m]
";
const DAY: &str = "--from 2027-03-22T00:00:00Z --for 1d --trials 1";
const MINUTE: u64 = 60_000;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: ForecastArgs,
    #[arg(long, global = true)]
    namespace: Option<String>,
}

pub(super) struct Folder(TempDir);

impl Folder {
    pub(super) fn with(model: &str) -> Self {
        let folder = Self(tempfile::tempdir().expect("a temporary directory"));
        folder.write("model.yaml", model);
        folder
    }

    pub(super) fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        std::fs::write(self.0.path().join(name), text).expect("the file is written");
    }

    pub(super) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).expect("the file exists")
    }

    /// Runs the command with the model. `@` stands for the folder.
    pub(super) fn try_run(&self, options: &str) -> Result<Report, Failure> {
        dtask_client::this_thread::run(self.args(options)?.report(None)).expect("a runtime")
    }

    /// The result of the gate for one day.
    fn verdict(&self, options: &str) -> Result<(), Failure> {
        let options = format!("{DAY} {options}");
        self.args(&options)?.verdict(self.try_run(&options)?)
    }

    fn args(&self, options: &str) -> Result<ForecastArgs, Failure> {
        let folder = format!("{}/", self.0.path().display());
        let line = format!("forecast --model @model.yaml {options}");
        let words = line.split_whitespace().map(|word| word.replace('@', &folder));
        let line =
            Line::try_parse_from(words).map_err(|error| crate::clap_error::failure(&error))?;
        Ok(line.args)
    }

    #[track_caller]
    fn day(&self, options: &str) -> Report {
        self.try_run(&format!("{DAY} {options}")).unwrap_or_else(|failure| panic!("{failure}"))
    }

    #[track_caller]
    pub(super) fn assert_refused(&self, options: &str, expected: &str) {
        let failure = self.try_run(options).expect_err(expected);
        assert!(failure.to_string().contains(expected), "{options}: {failure}");
        assert_eq!(failure.code, code::USAGE, "{failure}");
    }
}

fn late(summary: &Summary, task: &str) -> u64 {
    summary.tasks[task].late_ms.median
}

/// The labels of the violations that fail the command, and of the others.
fn violations(report: &Report) -> [Vec<String>; 2] {
    let with = |fails| report.violations.iter().filter(move |it| it.fails == fails);
    [true, false].map(|fails| with(fails).map(gate::Violation::label).collect())
}

#[test]
fn workers_take_durable_tasks() {
    let report = Folder::with(&MODEL.replace("owner: ops", "durable: true")).day("--slots w2=0");
    assert_eq!(late(&report.forecast, "report"), 30 * MINUTE);
}

#[test]
fn removing_a_worker_delays_the_report_until_a_slot_is_free() {
    let report = Folder::with(MODEL).day("--slots w2=0");
    let expected = "\
2027-03-22T00:00:00Z to 2027-03-23T00:00:00Z: 2 schedules, 0 one-off tasks
median (worst) of 1 trial, baseline -> changed

TASK     RUNS  LATEST START  SKIPPED  FAILED  MAIN CAUSE
report   1     0s -> 30m     0        0       no_free_slot, Mon 22 Mar 02:30 UTC
reindex  1     0s            0        0

QUEUE    PEAK SLOTS  PEAK DEPTH  DEPTH OVER TIME
reports  1           0 -> 1      ▁▁██▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁
default  1           0           ▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁▁";
    assert_eq!(report.text(), expected);
    let json = serde_json::to_value(&report).expect("it is JSON");
    assert_eq!(json["forecast"]["tasks"]["report"]["late_ms"]["median"], 30 * MINUTE);
    assert_eq!(json["baseline"]["peak_slots"]["worst"], 2);
}

#[test]
fn what_ifs_change_durations_and_limits() {
    let folder = Folder::with(&MODEL.replace("  queue: reports\n", ""));
    for (options, minutes) in [
        ("--limit default=1", 30),
        ("--limit default=1 --slower 1.5", 60),
        ("--limit default=1 --duration reindex=45m", 15),
        ("--limit default=none", 0),
    ] {
        let report = folder.day(options);
        assert_eq!(late(&report.forecast, "report"), minutes * MINUTE, "{options}");
        assert_eq!(report.baseline.map(|it| late(&it, "report")), Some(0), "{options}");
    }
}

#[test]
fn files_are_applied_with_the_rules_of_apply() {
    let folder = Folder::with(&MODEL.replace("w2, slots: 1", "w2, slots: 0"));
    let report = "{id: report, cron_expr: 50 2 * * *, type: exec, queue: reports, \
                  payload: {argv: [./report]}}";
    folder.write("report.yaml", report);
    let moved = folder.day("-f @report.yaml");
    assert_eq!(moved.changes, [r#"~ report: cron_expr "30 2 * * *" -> "50 2 * * *""#]);
    assert_eq!(late(&moved.forecast, "report"), 10 * MINUTE);
    let pruned = folder.day("-f @report.yaml --owner ops --prune");
    assert_eq!(pruned.changes.last().map(String::as_str), Some("- reindex"));
    assert_eq!((pruned.schedules, late(&pruned.forecast, "report")), (1, 0));
    folder.write("typed.yaml", report.replace("exec", "resize").replace("50 2", "30 2"));
    assert_eq!(folder.day("-f @typed.yaml").changes, [r#"~ report: type "exec" -> "resize""#]);
    folder.write("other.yaml", report.replace("report,", "reindex,"));
    folder.assert_refused("-f @other.yaml", "the task is owned by ops");
}

#[test]
fn failure_long_after_the_period_fails_the_gate() {
    let model = |duration| {
        Folder::with(&format!(
            "workers: [{{name: w, slots: 1, types: [x]}}]\ndurations: {{a: {duration}/fatal}}\n\
             schedules: [{{id: a, type: x, cron_expr: 0 23 * * *, timeout: 7d}}]"
        ))
    };
    let report = model("9h").day("--fail-on failed>0");
    assert_eq!(violations(&report)[0], ["a failed>0"]);
    assert_eq!(report.forecast.tasks["a"].unfinished.median, 0);

    let report = model("3d").day("--fail-on failed>0");
    let undecided =
        |rule| gate::undecided(&[gate::Rule::parse(rule).expect("a rule")], &report.forecast);
    assert_eq!(undecided("failed>0"), ["a"]);
    assert!(undecided("b:failed>0").is_empty() && undecided("late>1m").is_empty());
}

#[test]
fn unchanged_interval_keeps_its_phase_and_its_key() {
    let folder = Folder::with(
        "workers: [{name: w, slots: 9, types: [x]}]\ndurations: {a: 20m, b: 1m}\nschedules:\n\
         - {id: a, type: x, key: k, every: 1h, starts_at: '2027-01-01T00:10:00Z'}\n\
         - {id: b, type: x, key: k, cron_expr: 15 * * * *}",
    );
    folder.write("a.yaml", "{id: a, type: x, key: k, every: 1h, priority: 9}");
    let report = folder.day("-f @a.yaml");
    assert_eq!(report.changes, ["~ a: priority 5 -> 9"]);
    assert_eq!(late(&report.forecast, "b"), 15 * MINUTE);
}

#[test]
fn gate_uses_the_most_specific_limit() {
    let folder = Folder::with(&MODEL.replace("w2, slots: 1", "w2, slots: 0"));
    for (limits, expected) in [
        ("late>10m,skipped>0,failed>0", vec!["report late>10m"]),
        ("late>30m", vec![]),
        ("reindex:late>1s", vec![]),
        ("late>1h,report:late>29m", vec!["report late>29m"]),
        ("late>1m,report:late>1h", vec![]),
        ("depth>0", vec!["reports depth>0"]),
        ("default:depth>0", vec![]),
    ] {
        let report = folder.day(&format!("--fail-on {limits}"));
        assert_eq!(violations(&report)[0], expected, "{limits}");
    }
}

#[test]
fn violation_of_the_baseline_fails_only_if_it_gets_worse() {
    let folder = Folder::with(&MODEL.replace("w2, slots: 1", "w2, slots: 0"));
    for (duration, fails) in [("59m", false), ("1h", false), ("1h1s", true)] {
        let report = folder.day(&format!("--fail-on late>10m --duration reindex={duration}"));
        assert_eq!(violations(&report)[usize::from(!fails)], ["report late>10m"], "{duration}");
    }
}

#[test]
fn gate_sees_waiting_steps_and_runs_that_never_start() {
    let folder = Folder::with(
        "workers: [{name: w, slots: 1, types: [x]}]\ndurations: {etl: 1m}\nschedules:\n\
         - {id: etl, cron_expr: 59 23 * * *, steps: [{name: load, type: other}]}",
    );
    let report = folder.day("--fail-on etl:late>5h");
    assert_eq!(violations(&report)[0], ["etl~load late>5h"]);
    assert_eq!(report.forecast.tasks["etl~load"].unstarted.median, 1);
}

#[test]
fn task_without_a_worker_does_not_hide_behind_the_baseline() {
    let folder = Folder::with(&MODEL.replace("type: exec\n", "type: other\n"));
    let report = folder.day("--slower 2 --fail-on late>10m,depth>0");
    assert_eq!(violations(&report)[0], ["report late>10m", "reports depth>0"]);
    let none = Folder::with(&MODEL.replace("slots: 1", "slots: 0"));
    none.assert_refused("--slower 2 --fail-on failed>0", "--fail-on: the model has no workers");
    let paused = Folder::with(&format!("{MODEL}queues: [{{name: reports, paused: true}}]"));
    assert_eq!(violations(&paused.day("--slower 2 --fail-on late>10m"))[1], ["report late>10m"]);
}

#[test]
fn gate_refuses_to_pass_without_evidence() {
    let folder = Folder::with(&MODEL.replace("  report: [10m]\n", ""));
    folder.assert_refused(&format!("{DAY} --fail-on late>1h"), "--duration report=5m");
    assert!(folder.day("").forecast.tasks["report"].assumed_duration);
    let known = format!("{DAY} --duration report=1m");
    folder.assert_refused(&format!("{known} --fail-on reprot:late>1h"), "did you mean `report`?");
    let short = "--from 2027-03-22T00:00:00Z --for 1h --fail-on report:late>1h";
    folder.assert_refused(short, "no task \"report\" has runs in the forecast period");
    Folder::with(&format!("partial: true\n{MODEL}")).assert_refused("--fail-on late>1h", "history");
}

#[test]
fn gate_does_not_pass_on_unknown_load_or_outcomes() {
    let one_off = "one_offs: [{task: {type: resize}, arrivals: [[2027-03-20T09:00:00Z, 1s]]}]";
    let endless = MODEL.replace("owner: ops", "timeout: 7d").replace("reindex: 1h", "reindex: 6d");
    for (model, limits, expected) in [
        (
            format!("{MODEL}{one_off}\nrepeat: 7d\nobserved: 2h"),
            "late>1h",
            "covers only 2h of the 7d",
        ),
        (format!("{MODEL}{one_off}"), "late>1h", "none of the model's one-off tasks arrives"),
        (endless.clone(), "failed>0", "runs of reindex outlast the simulation"),
    ] {
        let folder = Folder::with(&model);
        let failure = folder.verdict(&format!("--fail-on {limits}")).expect_err(expected);
        assert!(failure.code == code::USAGE && failure.message.contains(expected), "{failure}");
        assert!(folder.verdict("").is_ok());
    }
    assert!(Folder::with(&endless).verdict("--fail-on failed>0,reindex:failed>1").is_ok());
    let typical = Folder::with(&format!("{MODEL}{one_off}\nrepeat: 2h\nobserved: 2h"));
    assert!(typical.verdict("--fail-on late>1h").is_ok());

    // Only the baseline has `reindex`, whose assumed minute would excuse the other task.
    let folder = Folder::with(
        "workers: [{name: w, slots: 1, types: [x]}]\ndurations: {b: 1m}\nschedules:\n\
         - {id: reindex, type: x, cron_expr: 0 2 * * *, owner: ops}\n\
         - {id: b, type: x, cron_expr: 0 2 * * *, jitter: 1h}",
    );
    folder.write("none.yaml", "");
    let prune = format!("{DAY} -f @none.yaml --owner ops --prune --fail-on late>1ms");
    folder.assert_refused(&prune, "no durations are known for reindex");
}

#[test]
fn size_estimate_counts_steps_and_retries_but_no_skipped_work() {
    let steps = "steps: [{name: a, type: x}, {name: b, type: x, after: [a]}, {name: c, type: x}]";
    let retries = "type: x, max_retries: 9, backoff: fixed, backoff_base: 1s";
    for (fields, durations) in [
        (format!("{steps}, overlap: allow"), "1s"),
        (format!("{steps}, overlap: allow"), "1s/fatal"),
        (steps.to_owned(), "299s"),
        (format!("{retries}, overlap: allow"), "1s/failed"),
        (format!("{retries}, overlap: allow"), "[1s, 1s/failed]"),
        (format!("{retries}, overlap: allow, timeout: 1s"), "1m"),
        (retries.to_owned(), "58s/failed"),
        ("type: unserved, max_retries: 9, overlap: allow".to_owned(), "1s/failed"),
    ] {
        let text = format!(
            "workers: [{{name: w, slots: 9, types: [x]}}]\ndurations: {{t: {durations}}}\n\
             schedules: [{{id: t, every: 1m, {fields}}}]"
        );
        let model = file::read(&files::SourceFile { name: "model".to_owned(), text });
        let model = model.and_then(|model| model.to_engine()).expect("a valid model");
        let (from, span) = (Timestamp::from_seconds(1_800_000_000), Duration::from_hours(3));
        let plan = Plan { from, span, overtime: Duration::ZERO, backup: None, seed: 0 };
        let [trials] = plan.run([(&model, 1)]).expect("it is small");
        let actual = trials[0].runs.max(trials[0].attempts);
        let exceeds = [actual * 4 / 5, actual * 5 / 4].map(|max| size::exceeds(&plan, &model, max));
        assert_eq!(exceeds, [true, false], "{fields}, {durations}: {actual}");
    }
}

#[test]
fn missing_duration_is_an_input_of_the_baseline_too() {
    let model = MODEL.replace("w2, slots: 1", "w2, slots: 0").replace("  reindex: 1h\n", "");
    let folder = Folder::with(&model);
    let alone = folder.day("--duration reindex=1h --fail-on late>10m");
    assert!(alone.baseline.is_none());
    assert_eq!(violations(&alone)[0], ["report late>10m"]);
    let compared = folder.day("--duration reindex=1h --slower 2");
    assert_eq!(compared.baseline.map(|it| late(&it, "report")), Some(30 * MINUTE));
}

#[test]
fn trials_give_a_median_and_a_worst_value_and_repeat_exactly() {
    let durations = "reindex: [40m, 40m, 40m, 40m, 2h]";
    let folder = Folder::with(
        &MODEL.replace("w2, slots: 1", "w2, slots: 0").replace("reindex: 1h", durations),
    );
    let run =
        || folder.try_run("--from 2027-03-22T00:00:00Z --for 1d --trials 40").expect("it runs");
    let figure = run().forecast.tasks["report"].late_ms;
    assert_eq!((figure.median, figure.worst), (10 * MINUTE, 90 * MINUTE));
    assert_eq!(run().text(), run().text());
}

#[test]
fn one_off_tasks_repeat_with_their_own_attempts() {
    let folder = Folder::with(&format!(
        "{MODEL}repeat: 12h\none_offs:\n- task: {{type: resize, max_retries: 0}}\n  arrivals:\n  \
         - [2026-12-01T09:00:00Z, key=a, 5m]\n  - [2026-12-01T09:01:00Z, 1s/failed]\n"
    ));
    let task = &folder.day("").forecast.tasks["*resize"];
    assert_eq!((task.runs.median, task.failed.median, task.late_ms.median), (4, 2, 4 * MINUTE));
    assert_eq!(late(&folder.day("--duration *resize=3m").forecast, "*resize"), 2 * MINUTE);
}

#[test]
fn clock_changes_name_the_affected_schedules() {
    let schedule = |id: &str, more: &str| {
        format!("- {{id: {id}, type: x, timezone: Europe/Paris, cron_expr: 30 2 * * *{more}}}\n")
    };
    let schedules = [
        schedule("auto", ""),
        schedule("holiday", ", except: [03-28, 10-31]"),
        schedule("odd", ", dst_gap: skip, dst_fold: both"),
    ];
    let folder = Folder::with(&format!("schedules:\n{}", schedules.concat()));
    let effects = |from: &str| {
        let report =
            folder.try_run(&format!("--from {from}T00:00:00Z --trials 1")).expect("it runs");
        let changes = report.clock_changes.iter();
        changes.map(|it| format!("{} {} {}", it.date, it.task, it.effect)).collect::<Vec<_>>()
    };
    let spring = [
        "2027-03-28 auto moves from 02:30 to 03:00",
        "2027-03-28 odd does not run, because 02:30 does not exist",
    ];
    assert_eq!(effects("2027-03-22"), spring);
    let autumn =
        ["2027-10-31 auto runs at the first 02:30 only", "2027-10-31 odd runs twice at 02:30"];
    assert_eq!(effects("2027-10-25"), autumn);
    assert_eq!(effects("2027-03-29"), [""; 0]);
}

#[test]
fn saved_model_has_no_free_text_and_gives_the_same_forecast() {
    let folder = Folder::with(
        "workers: [{name: w, slots: 1, types: [exec, http], labels: {gpu: 'no'}}]\n\
         queues: [{name: default, rate: 1/1m, per_key: null, key_rate: 1/2h, ordered: true}]\n\
         durations: {a: [1m, 2m/failed, 3s/fatal, 1s/timed_out], b: 1s}\nschedules:\n\
         - {id: a, name: MARKER, type: exec, payload: {argv: [MARKER]}, every: 1h, key: MARKER,\n   \
            tags: {MARKER: MARKER}, notify: {failure: 'https://MARKER.example/'}}\n\
         - {id: b, every: 1h, paused: true,\n   \
            steps: [{name: s, type: http, key: MARKER, payload: {url: 'http://MARKER/'}}]}\n\
         one_offs:\n- task: {type: exec, name: MARKER, payload: {argv: [MARKER]}}\n  \
           arrivals: [[2027-03-22T01:00:00.5Z, key=hash-MARKER, 1s500ms]]",
    );
    let first = folder.day("--save-model @saved.yaml").text();
    let saved = folder.read("saved.yaml");
    assert!(!saved.contains("MARKER") && !saved.contains("payload"), "{saved}");
    assert!(saved.contains("key_rate") && saved.contains("ordered"), "{saved}");
    folder.write("model.yaml", &saved);
    assert_eq!(folder.day("--save-model @saved.yaml").text(), first);
    assert_eq!(folder.read("saved.yaml"), saved);
}

#[test]
fn model_reads_the_same_in_other_encodings() {
    let folder = Folder::with(MODEL);
    let expected = folder.day("--slots w2=0").text();
    let windows = format!("\u{feff}# note\n---\n{MODEL}").replace('\n', "\r\n");
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [windows.into_bytes(), utf16] {
        folder.write("model.yaml", bytes);
        assert_eq!(folder.day("--slots w2=0").text(), expected);
    }
}

#[test]
fn mistake_in_the_model_has_its_line() {
    for (old, new, expected) in [
        ("w2, slots: 1", "w2, slots: many", "model.yaml:3: workers.slots: expected a non-negative"),
        ("w2, slots", "w2, slot", "model.yaml:3: workers.slot: unknown field"),
        ("30 2 *", "30 25 *", "model.yaml:7: schedules.cron_expr: hour"),
        ("queue: reports", "queue:", "model.yaml:9: schedules.queue"),
        ("id: report", "id: reindex", "model.yaml:6: schedules.id: \"reindex\" appears twice"),
        ("  cron_expr: 30 2 * * *\n", "", "model.yaml:6: schedules: a schedule needs"),
        ("reindex: 1h", "reindex: 1h 30m", "model.yaml:11: durations.reindex: \"1h 30m\""),
        ("[10m]", "[10]", "model.yaml:12: durations.report: \"10\" has a number without a unit"),
        ("[10m]", "[10m/lost]", "model.yaml:12: durations.report: 10m/lost has an unknown outcome"),
        ("durations:", "repeat:\ndurations:", "model.yaml:10: repeat"),
        ("durations:", "queues: [{name: q, concurrency: }]\ndurations:", "10: queues.concurrency"),
        ("durations:", "duration:", "model.yaml:10: duration: unknown field"),
        ("durations:", "---\ndurations:", "model.yaml:11: expected one mapping"),
        ("durations:", "queues: [{name: q, concurrency: 0}]\ndurations:", "model.yaml:10: queues"),
        (
            "durations:",
            "one_offs:\n- task: {type: x}\n  arrivals:\n  - 2027-01-01T00:00:00Z\n  - soon\ndurations:",
            "model.yaml:14: one_offs.arrivals: \"soon\" is not a time",
        ),
        (MODEL, "# nothing", "model.yaml: the file is empty"),
    ] {
        Folder::with(&MODEL.replace(old, new)).assert_refused(DAY, expected);
    }
}

#[test]
fn bad_options_are_refused_with_their_names() {
    let folder = Folder::with(MODEL);
    for (options, expected) in [
        ("--slots w3=1", "--slots: the model has no worker \"w3\""),
        ("--limit report=1", "did you mean `reports`?"),
        ("--limit reports=0", "use a limit of 1 or more"),
        ("--duration nightly=1m", "--duration: the model has no task \"nightly\""),
        ("--slower 0", "use a factor from"),
        ("--fail-on late", "in quotes"),
        ("--fail-on late>10", "without a unit"),
        ("--for 367d", "--for: 367d is out of range"),
        ("--trials 101", "101 is not in 1..=100"),
        ("--backtest 1d", "cannot be used with"),
        ("--backup @model.yaml", "model.yaml"),
    ] {
        folder.assert_refused(options, expected);
    }
    let busy = Folder::with("schedules: [{id: a, type: x, every: 1s}]");
    busy.assert_refused("--for 7d --trials 100", "lower --trials");
}

#[test]
fn chart_shows_names_as_text() {
    let folder = Folder::with(&MODEL.replace("queue: reports", "queue: '<script>&a'"));
    folder.day("--slots w2=0 --svg @chart.svg");
    let svg = folder.read("chart.svg");
    assert!(svg.contains(">&lt;script&gt;&amp;a</text>") && !svg.contains("<script"), "{svg}");
    // The report waits from 02:30 to 03:00, which is from x = 42.7 to 51.2 of 410.
    assert!(svg.contains("d='M0 90V90.0H42.7V0.0H5"), "{svg}");
}

#[test]
fn queue_in_a_file_is_a_what_if() {
    let folder = Folder::with(&MODEL.replace("owner: ops", "queue: reports"));
    folder.write("queue.yaml", "{queue: reports, concurrency: 1}");
    let options = format!("{DAY} -f @queue.yaml --fail-on report:late>1m");
    let report = folder.try_run(&options).expect("it is valid");
    assert_eq!(report.changes, [r#"~ queue reports: concurrency "none" -> 1"#]);
    assert!(report.violations.iter().any(|it| it.fails), "`report` waits for `reindex`");
}
