//! Tests of shell scripts that use `dtask flow`.

use anyhow::{Context as _, Result, ensure};
use dtask_tests::process::run_cli;
use serde_json::json;

use crate::durable::script_cluster::{PATIENCE, SECRET, Scripts};

#[test]
fn release_waits_without_a_slot_and_repeats_no_step_after_crashes() -> Result<()> {
    let mut scripts = Scripts::start(1)?;
    let release = r#"trap 'note trapped' EXIT TERM
        image=$(step build)
        echo "built $image"
        approver=$(dtask flow event approval) || note "mistook the wait for a failure"
        step deploy
        [ -e restarted ] || { note blocked; sleep 600; }
        note "$approver shipped $image""#;
    scripts.submit("release", "", release)?;
    scripts.until("release", "event")?;
    ensure!(scripts.cli("run -- echo free")?.contains("free"));
    let first = scripts.attempts("release")?.remove(0);
    let has_no = |field: &str| first[field].is_null() || first[field] == "";
    ensure!(["exit_code", "signal", "error"].into_iter().all(has_no), "{first}");
    ensure!(scripts.cli("task logs release")?.contains("built build"));

    scripts.cli("task send release approval \"ada\"")?;
    scripts.until_traced("release", "blocked")?;
    scripts.0.kill_worker(1)?;
    scripts.0.kill(1)?;
    std::fs::write(scripts.0.folder().join("restarted"), "")?;
    scripts.0.start(1)?;
    scripts.0.restart_worker(1)?;
    scripts.succeeds("release", &["build", "deploy", "blocked", "ada shipped build", "trapped"])
}

#[test]
fn events_timeouts_and_loops_give_the_same_answers_in_a_replay() -> Result<()> {
    let scripts = Scripts::start(4)?;
    let early = "until [ -e sent ]; do sleep 0.05; done; note \"$(dtask flow event go)\"";
    scripts.submit("early", "", early)?;
    let answers = r#"dtask flow step check --record-failure -- sh -c 'echo ran >> "$TRACE"; exit 3'
        note "step $?"
        dtask flow event approval --timeout 1ms
        note "event $?"
        dtask flow step bytes -- printf '"a"\n\377\0\n\n' | od -An -tx1 >> "$TRACE""#;
    scripts.submit("answers", "", answers)?;
    let month = r#"step "bill-$DTASK_STATE" >&2
        dtask flow sleep pause 1ms
        [ "$DTASK_STATE" = 3 ] && dtask flow done
        echo $((DTASK_STATE + 1))"#;
    scripts.deploy("month", month)?;
    let year = r#"next=$(dtask flow loop month --from 1 -- sh month.sh)
        dtask flow loop broken -- sh -c 'exit 9'
        code=$?
        dtask flow sleep rest 1ms
        note "$next $code""#;
    scripts.submit("year", "", year)?;

    ensure!(scripts.cli("task send early go now")?.contains("buffered"));
    std::fs::write(scripts.0.folder().join("sent"), "")?;
    scripts.succeeds("early", &["now"])?;
    ensure!(scripts.attempts("early")?.len() == 1);
    let bytes = " 22 61 22 0a ff 00 0a 0a";
    scripts.succeeds("answers", &["ran", "step 3", "step 3", "event 7", bytes])?;
    scripts.succeeds("year", &["bill-1", "bill-2", "bill-3", "4 9"])
}

#[test]
fn changed_script_diverges_until_it_is_rolled_back_or_guarded() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let original = "step build; dtask flow event go; step ship";
    let guarded = format!("if dtask flow changed scan; then step scanner; fi; {original}");
    for (id, fix) in [("rollback", original), ("guard", &guarded)] {
        scripts.submit(id, "--max-retries 0", original)?;
        scripts.until(id, "event")?;
        scripts.deploy(id, &format!("step scanner; {original}"))?;
        scripts.cli(&format!("task send {id} go"))?;
        scripts.until(id, "diverged")?;
        scripts.deploy(id, fix)?;
    }
    scripts.submit("new", "", &guarded)?;
    scripts.cli("task send new go")?;
    scripts.succeeds("rollback", &["build", "ship"])?;
    scripts.succeeds("guard", &["build", "ship"])?;
    scripts.succeeds("new", &["scanner", "build", "ship"])
}

#[test]
fn journal_is_listed_after_the_task_stops_being_durable() -> Result<()> {
    let scripts = Scripts::start(1)?;
    scripts.submit("was", "--cron @yearly", "step build; step ship; dtask flow event go")?;
    scripts.cli("task trigger was")?;
    scripts.until_traced("was", "ship")?;
    scripts.cli("task update was --reset durable")?;
    ensure!(scripts.cli("task steps was")?.contains("build"));
    Ok(())
}

#[test]
fn secret_is_masked_before_it_is_recorded() -> Result<()> {
    let scripts = Scripts::start(1)?;
    let script = r#"dtask flow step login -- echo "is $PASSWORD"
        dtask flow step denied --record-failure -- sh -c 'echo "bad $PASSWORD" >&2; exit 1'
        dtask flow loop once -- sh -c 'dtask flow done; echo "$PASSWORD"'"#;
    scripts.submit("login", "--secret-env PASSWORD=PASSWORD", script)?;
    scripts.succeeds("login", &[])?;
    let shown = scripts.cli("task steps login")? + &scripts.cli("task logs login")?;
    ensure!(shown.contains("exit code 1: bad ***") && !shown.contains(SECRET), "{shown}");
    Ok(())
}

#[test]
fn failed_call_ends_the_attempt_whatever_the_script_does_next() -> Result<()> {
    let scripts = Scripts::start(4)?;
    let step = |body: &str| format!("dtask flow step a -- sh -c '{body}'");
    let beside = |call: &str| {
        let body = "sh -c 'touch $TRACE.in; sleep 600'";
        format!("dtask flow {call} -- {body} & until [ -e $TRACE.in ]; do sleep 0.05; done; step b")
    };
    let recorded = "dtask flow step a --record-failure -- sh -c 'exit 3' || exit";
    // The script, the last attempt's error and exit code, and the number of attempts.
    let cases: [(&str, &str, Option<i32>, usize); 13] = [
        (&step("echo oops >&2; exit 3"), "the step `a` failed: exit code 3: oops", Some(3), 2),
        (&step("exit 64"), "the step `a` failed: exit code 64", Some(64), 1),
        (&step("kill -ALRM $$"), "the step `a` failed: killed by signal 14", None, 2),
        ("dtask flow step a -- ./missing", "cannot start \"./missing\"", Some(127), 2),
        (&(step("kill -9 $PPID") + "; step b"), "`dtask flow` process was killed", None, 2),
        (&step("yes"), "RESULT_TOO_LARGE", None, 1),
        (recorded, "the step `a` failed: exit code 3", Some(3), 1),
        ("dtask flow event go --timeout 1ms || exit", "event `go` timed out", Some(7), 2),
        (&step("dtask flow id --al"), "unexpected argument '--al'", None, 1),
        ("dtask flow done", "outside a loop", None, 1),
        ("dtask flow loop l -- printf 'a\\0'", "contains a NUL byte", None, 1),
        (&beside("step a"), "calls must not overlap", None, 1),
        (&beside("loop l"), "calls must not overlap", None, 1),
    ];
    for (number, (script, ..)) in cases.iter().enumerate() {
        let options = "--max-retries 1 --no-retry-exit 64";
        scripts.submit(&format!("case{number}"), options, &format!("{script}; note continued"))?;
    }
    for (number, (script, error, code, count)) in cases.into_iter().enumerate() {
        let id = format!("case{number}");
        scripts.until(&id, "failed")?;
        let attempts = scripts.attempts(&id)?;
        let last = attempts.last().context("no attempt")?;
        let has_error = last["error"].as_str().is_some_and(|text| text.contains(error));
        ensure!(has_error && last["exit_code"] == json!(code), "{script}: {last}");
        ensure!(attempts.len() == count, "{script}: {attempts:#?}");
        ensure!(scripts.trace(&id).is_empty(), "{script}: {:?}", scripts.trace(&id));
    }
    let (code, text) = run_cli(&scripts.0.servers(), &["flow", "changed", "v2"])?;
    ensure!(code == 2 && text.contains("--durable"), "{text}");
    Ok(())
}

#[test]
fn background_work_of_a_step_finishes_or_fails_the_run() -> Result<()> {
    let scripts = Scripts::start_with(4, "--child-grace 5s")?;
    // The job still has its stderr after the second for which the step waits for that.
    let upload = |seconds: u32| {
        let work = format!(r#"sleep {seconds}; echo sent >&2; echo uploaded >> "$TRACE""#);
        format!("dtask flow step upload -- sh -c '({work}) > /dev/null &'; note next")
    };
    scripts.submit("short", "", &upload(2))?;
    scripts.submit("long", "", &upload(600))?;
    // A replay starts the script's own helper again, and nothing under `timeout` outlives a wait.
    let nested = r#"(sleep 600 & echo $! > helper); step first
        timeout 600 sh -c 'dtask flow sleep rest 1s; echo woke >> "$TRACE"'; kill $(cat helper)"#;
    scripts.submit("nested", "", nested)?;
    scripts.succeeds("short", &["uploaded", "next"])?;
    scripts.succeeds("nested", &["first", "woke"])?;
    scripts.fails("long", "after the step `upload` exited")?;
    ensure!(scripts.attempts("long")?.len() == 1 && scripts.trace("long").is_empty());
    ensure!(!scripts.cli("task steps long")?.contains("succeeded"));
    Ok(())
}

#[test]
fn step_whose_background_work_is_stopped_is_not_recorded() -> Result<()> {
    let mut scripts = Scripts::start_with(2, "--child-grace 10m")?;
    let body = r#"(while kill -0 $$; do sleep 0.01; done; note started
        until [ -e restarted ]; do sleep 0.05; done; note uploaded) > /dev/null 2>&1 &"#;
    scripts.deploy("body", body)?;
    for id in ["cancel", "crash"] {
        scripts.submit(id, "", "dtask flow step upload -- sh body.sh; dtask flow sleep nap 1ms")?;
        scripts.until_traced(id, "started")?;
    }
    scripts.cli("task cancel cancel")?;
    scripts.until("cancel", "cancelled")?;
    scripts.0.kill_worker(1)?;
    scripts.0.restart_worker(1)?;
    let is_repeated = |_: &_| Ok((scripts.trace("crash").len() == 2).then_some(()));
    scripts.0.until("the step runs again", PATIENCE, is_repeated)?;
    std::fs::write(scripts.0.folder().join("restarted"), "")?;
    scripts.succeeds("crash", &["started", "started", "uploaded"])
}

#[test]
fn cancelled_step_keeps_its_grace_period_and_is_not_recorded() -> Result<()> {
    let scripts = Scripts::start(1)?;
    let body = "trap 'sleep 0.5; echo bye >&2; note cleaned; exit 1' TERM
        sleep 600 & note started; wait";
    scripts.deploy("body", body)?;
    scripts.submit("stop", "", "dtask flow step slow --record-failure -- sh body.sh")?;
    scripts.until_traced("stop", "started")?;
    scripts.cli("task cancel stop")?;
    scripts.until("stop", "cancelled")?;
    scripts.until_traced("stop", "cleaned")?;
    ensure!(!scripts.cli("task steps stop")?.contains("slow"));
    Ok(())
}
