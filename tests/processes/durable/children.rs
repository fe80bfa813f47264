//! Tests of shell scripts that create children and compensations.

use anyhow::{Result, ensure};

use crate::durable::script_cluster::{SECRET, Scripts};

/// `undo NAME` registers a compensation that appends NAME to the trace.
const UNDO: &str = r#"set -e
    undo() { dtask flow undo "$1" -- sh -c 'echo "$0" >> "$1"' "$1" "$TRACE"; }
"#;

#[test]
fn compensations_run_newest_first_without_the_script() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let saga = format!("{UNDO} undo refund; step charge; undo release; step book;");
    let declined = "dtask flow call ship --max-retries 0 -- sh -c 'echo no stock >&2; exit 3'";
    scripts.submit("failure", "", &format!("{saga} {declined}; note continued"))?;
    scripts.submit("success", "", &saga)?;
    let child =
        r#"sh -c 'trap "echo stopped >> $0; exit 1" TERM; echo running >> $0; sleep 600 & wait'"#;
    scripts.submit("cancel", "", &format!("{saga} dtask flow call ship -- {child} $TRACE"))?;

    let last = scripts.fails("failure", "the child `ship` (failure~child.")?;
    ensure!(last["exit_code"] == 1 && last["attempt"] == 2, "{last}");
    ensure!(last["error"].to_string().contains("no stock"), "{last}");
    ensure!(scripts.trace("failure") == ["charge", "book", "release", "refund"]);
    scripts.succeeds("success", &["charge", "book"])?;

    scripts.until_traced("cancel", "running")?;
    scripts.until("cancel", "children")?;
    std::fs::remove_file(scripts.0.folder().join("cancel.sh"))?;
    scripts.cli("task cancel cancel")?;
    scripts.until("cancel", "cancelled")?;
    let trace = scripts.trace("cancel");
    ensure!(trace == ["charge", "book", "running", "stopped", "release", "refund"], "{trace:?}");
    Ok(())
}

#[test]
fn deadline_compensates_what_was_registered() -> Result<()> {
    let scripts = Scripts::start(1)?;
    let script = format!("{UNDO} undo refund; undo release; dtask flow event never");
    scripts.submit("late", "--deadline 5s", &script)?;
    scripts.until("late", "failed")?;
    // On a slow machine, the deadline can pass before both are registered.
    let journal = scripts.cli("task steps late")?;
    let registered =
        Vec::from_iter(["release", "refund"].into_iter().filter(|it| journal.contains(it)));
    ensure!(scripts.trace("late") == registered, "{:?}\n{journal}", scripts.trace("late"));
    Ok(())
}

#[test]
fn failed_compensation_is_reported_and_the_others_still_run() -> Result<()> {
    let scripts = Scripts::start(1)?;
    let script =
        "undo refund; dtask flow undo broken --max-retries 0 -- false; undo release; exit 9";
    scripts.submit("saga", "--max-retries 0", &format!("{UNDO} {script}"))?;
    scripts.until("saga", "failed")?;
    ensure!(scripts.trace("saga") == ["release", "refund"], "{:?}", scripts.trace("saga"));
    let runs = scripts.cli("task runs saga -o json")?;
    ensure!(runs.contains("compensation failed: broken"), "{runs}");
    Ok(())
}

#[test]
fn run_that_returns_first_finishes_after_its_children() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let script = r#"dtask flow start slow -- sh -c 'until [ -e go ]; do sleep 0.05; done; echo child >> $0' $TRACE
        dtask flow start unjoined --max-retries 0 -- false
        quick=$(dtask flow start quick -- printf 'a\nb')
        note "$(dtask flow join "$quick" | tr '\n' ,) returned""#;
    scripts.submit("parent", "", script)?;
    scripts.until_traced("parent", "a,b, returned")?;
    scripts.until("parent", "children")?;
    std::fs::write(scripts.0.folder().join("go"), "")?;
    scripts.succeeds("parent", &["a,b, returned", "child"])
}

#[test]
fn child_command_has_the_queue_and_directory_of_its_script_and_its_whole_output() -> Result<()> {
    let scripts = Scripts::start_with(1, "--queue builds --queue default")?;
    let script = r#"set -e
        mkdir -p sub/inner
        here=$(dtask flow call here -- pwd -P)
        below=$(cd sub; dtask flow call below --cwd inner -- pwd -P)
        id=$(dtask flow call id -- printenv DTASK_TASK_ID)
        lines=$(dtask flow call many -- seq 30000)
        [ "$here" = "$(pwd -P)" ]
        note "${below#$here} $(echo "$lines" | wc -l)"
        echo "$id" > child.id"#;
    scripts.submit("build", "--queue builds --max-retries 0", script)?;
    scripts.succeeds("build", &["/sub/inner 30000"])?;
    let id = std::fs::read_to_string(scripts.0.folder().join("child.id"))?;
    ensure!(scripts.cli(&format!("task get {id} -o json"))?.contains(r#""queue": "builds""#));
    Ok(())
}

#[test]
fn map_over_a_step_needs_one_slot_and_keeps_each_line_as_text() -> Result<()> {
    let scripts = Scripts::start_with(1, "--handler echo=cat")?;
    let script = r#"set -e
        dtask flow step list -- printf '\357\273\277a b\r\n\r\n$(touch x); *\r\n-n\r\nlast' |
            dtask flow map each -- printf '<%s>' > each
        printf '%s\n' 'a\nb' '\c' '"q" r' '{\n"n":1}' | dtask flow map odd -- printf %b > odd
        printf '7\n{"a": 1}\n' | dtask flow map typed --type echo > typed
        echo | dtask flow map none -- false > none
        printf '0\n3\n0\n' | dtask flow map bad --max-retries 0 -- sh -c 'exit $0' > bad 2> why || code=$?
        cat each odd typed none bad >> "$TRACE"
        note "$code $(cut -d ' ' -f 1-3 why)""#;
    scripts.submit("map", "--max-retries 0", script)?;
    let each = ["<a b>", "<$(touch x); *>", "<-n>", "<last>"];
    let odd = [r#""a\nb""#, "", r#""\"q\" r""#, r#""{\n\"n\":1}""#];
    let rest = ["7", r#"{"a": 1}"#, "1 the child `bad/1`"];
    scripts.succeeds("map", &[&each[..], &odd, &rest].concat())
}

#[test]
fn map_repeats_only_the_item_of_a_killed_worker() -> Result<()> {
    let mut scripts = Scripts::start(1)?;
    let item = r#"echo "item $1" >> map.trace
        [ "$1" != 3 ] || [ -e restarted ] || { echo blocked >> map.trace; sleep 600; }
        echo $(($1 * $1))"#;
    scripts.deploy("item", item)?;
    let script =
        r#"note "$(seq 4 | dtask flow map square --backoff-base 10ms -- sh item.sh | xargs)""#;
    scripts.submit("map", "", script)?;
    scripts.until_traced("map", "blocked")?;
    scripts.0.kill_worker(1)?;
    std::fs::write(scripts.0.folder().join("restarted"), "")?;
    scripts.0.restart_worker(1)?;
    scripts.until("map", "succeeded")?;
    let mut trace = scripts.trace("map");
    trace.sort();
    ensure!(
        trace == ["1 4 9 16", "blocked", "item 1", "item 2", "item 3", "item 3", "item 4"],
        "{trace:?}"
    );
    Ok(())
}

#[test]
fn race_prints_its_winner_and_cancels_the_others() -> Result<()> {
    let scripts = Scripts::start(3)?;
    let script = r#"task=$(dtask flow first task --event stop slow -- sleep 600 ';' fast --priority 9 -- echo hi)
        event=$(dtask flow first event --event no --event yes slow -- sleep 600)
        dtask flow first late --event never --timeout 1ms; late=$?
        dtask flow first bad only --max-retries 0 -- false; bad=$?
        note $task $event $late $bad"#;
    scripts.submit("race", "", script)?;
    scripts.cli("task send race yes \"ada\"")?;
    scripts.succeeds("race", &["fast hi yes ada 7 1"])
}

#[test]
fn children_nest_8_levels_deep() -> Result<()> {
    let scripts = Scripts::start(1)?;
    let script = r#"level=${1:-0}
        dtask flow step visit -- sh -c 'echo $0 >> deep.trace' $level
        dtask flow call down --durable -- sh deep.sh $((level + 1))"#;
    scripts.submit("deep", "", script)?;
    scripts.fails("deep", "8 levels")?;
    ensure!(scripts.trace("deep") == Vec::from_iter((0..=8).map(|level| level.to_string())));
    Ok(())
}

#[test]
fn invalid_child_fails_the_run_whatever_the_script_does_next() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let cases = [
        (r#"dtask flow call a -- echo "is $PASSWORD""#, "contains the value of a secret"),
        (r#"echo "$PASSWORD" | dtask flow map a --type echo"#, "contains the value of a secret"),
        ("dtask flow call a --cron @daily -- true", "cannot have a schedule"),
        ("dtask flow undo a --type http --payload {}", "missing field `url`"),
        ("dtask flow join nothing", "cannot join `nothing`"),
        ("printf 'a\\0b' | dtask flow map a -- true", "line 1 is not UTF-8 text"),
        ("seq 100001 | dtask flow map a --type t", "has 100001 items"),
    ];
    for (number, (script, _)) in cases.iter().enumerate() {
        let options = "--secret-env PASSWORD=PASSWORD";
        scripts.submit(&format!("case{number}"), options, &format!("{script}; note continued"))?;
    }
    for (number, (script, error)) in cases.into_iter().enumerate() {
        let id = format!("case{number}");
        let last = scripts.fails(&id, error)?;
        ensure!(last["attempt"] == 1 && !last.to_string().contains(SECRET), "{script}: {last}");
        ensure!(scripts.trace(&id).is_empty(), "{script}: {:?}", scripts.trace(&id));
    }
    Ok(())
}

#[test]
fn failure_that_is_piped_into_a_map_fails_the_run() -> Result<()> {
    let scripts = Scripts::start(1)?;
    let script =
        "dtask flow step list --record-failure -- false | dtask flow map each -- true; step end";
    scripts.submit("pipe", "", script)?;
    scripts.fails("pipe", "the map `each` after it got no input")?;
    ensure!(scripts.trace("pipe").is_empty());
    Ok(())
}
