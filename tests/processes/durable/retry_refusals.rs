//! Tests that a plain retry is refused if it may repeat an effect, and that each way out works.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::durable::script_cluster::Scripts;

const FROM_FAILED: &str = "--from /failed";
const ALL_STEPS: &str = "--all-steps";

/// Checks that a plain retry is refused with each of `causes` and with `way_out`, and takes that.
fn retry_after_refusal(scripts: &Scripts, id: &str, causes: &[&str], way_out: &str) -> Result<()> {
    let line = ["task", "retry", id];
    let (code, text) = dtask_tests::process::run_cli(&scripts.0.servers(), &line)?;
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    ensure!(code == 2 && causes.iter().all(|it| text.contains(it)), "{id}: {text}");
    ensure!(text.contains(way_out), "{id}: {text}");
    ensure!(text.contains(FROM_FAILED) == (way_out == FROM_FAILED), "{id}: {text}");
    scripts.cli(&format!("task retry {id} {way_out}")).map(drop)
}

#[test]
fn child_that_may_have_had_an_effect_starts_again_only_on_request() -> Result<()> {
    let scripts = Scripts::start(2)?;
    let is_second = r#"[ "$(wc -l < "$0")" = 3 ]"#;
    let plain = format!(r#"--max-retries 0 -- sh -c 'echo paid >> $0; {is_second}' "$TRACE""#);
    let durable = format!(
        r#"--durable --max-retries 0 -- sh -c '
            dtask flow step hold -- true
            dtask flow step pay -- sh -c "echo paid >> $0"; {is_second}' "$TRACE""#
    );
    let nested = format!(r#"--durable -- dtask flow call inner {plain}"#);
    let cases = [
        ("plain", &plain, "start again with a new id"),
        ("durable", &durable, "and so repeat `hold`, `pay`"),
        ("nested", &nested, "the child `inner`"),
        ("orphan", &durable, "history no longer has it"),
    ];
    for (id, child, _) in cases {
        scripts.submit(id, "--max-retries 0", &format!("step a; dtask flow call order {child}"))?;
    }
    cases.iter().try_for_each(|(id, ..)| scripts.until(id, "failed"))?;
    let steps = scripts.cli("task steps orphan")?;
    let child = steps.split_whitespace().find(|it| it.starts_with("orphan~child."));
    let child = child.with_context(|| steps.clone())?.trim_end_matches([':', ',', ')']);
    scripts.cli(&format!("task delete {child}"))?;

    let bulk = format!("{:?}", scripts.cli("task retry plain durable"));
    ensure!(bulk.starts_with("Err") && bulk.contains("the child `order` (plain~child."), "{bulk}");
    for (id, _, cause) in cases {
        retry_after_refusal(&scripts, id, &[cause], FROM_FAILED)?;
    }
    cases.iter().try_for_each(|(id, ..)| scripts.succeeds(id, &["a", "paid", "paid"]))
}

#[test]
fn only_children_that_have_started_are_in_doubt_also_among_many() -> Result<()> {
    let scripts = Scripts::start(2)?;
    // No worker has the type `unserved`, so the cancel ends all children.
    let wide = r#"set -e
        dtask flow start z --durable -- sh -c '
            dtask flow step pay -- sh -c "echo paid >> $0"
            echo waiting >> "$0"; dtask flow event never' "$TRACE"
        seq 1001 | dtask flow map b --type unserved"#;
    scripts.submit("wide", "", wide)?;
    scripts.submit("idle", "", "seq 3 | dtask flow map b --type unserved")?;
    scripts.until_traced("wide", "waiting")?;
    for id in ["wide", "idle"] {
        scripts.until(id, "children")?;
        scripts.cli(&format!("task cancel {id}"))?;
        scripts.until(id, "cancelled")?;
    }
    let refusal = format!("{:?}", scripts.cli("task retry wide"));
    ensure!(refusal.contains("and so repeat `pay`"), "{refusal}");
    scripts.cli("task retry idle").map(drop)
}

#[test]
fn work_that_no_compensation_covers_is_repeated_only_on_request() -> Result<()> {
    let scripts = Scripts::start(3)?;
    let (undo, end) = ("dtask flow undo unreserve -- true", r#"[ "$DTASK_TASK_RUN" = 2 ]"#);
    let ship = format!("dtask flow step ship -- sh -c '{end}'");
    let empty = "true | dtask flow map reserve -- true";
    let pay = "dtask flow step pay -- true; false";
    let child = format!("{end} || dtask flow call pay --durable --max-retries 0 -- sh -c '{pay}'");
    let two = "--durable -- sh -c 'dtask flow step hold -- true; dtask flow step pay -- true'";
    let (call, both) = (format!("dtask flow call buy {two}"), &["so repeat `hold`, `pay`"][..]);
    let nested = format!("dtask flow call outer --durable -- {call}");
    let iteration = format!(r#"sh -c "{call}; dtask flow done""#);
    let (done, doubt) = ("`mail` has no `undo`", "`ship` may have had its effect");
    let all = "would repeat `a`, `b`, `c`, `ship`:";
    let cases = [
        ("done", format!("{undo}; step reserve; step mail; {end}"), &[done][..]),
        ("empty", format!("{undo}; {empty}; step mail; {end}"), &[done]),
        ("both", format!("{undo}; step reserve; step mail; {ship}"), &[done, doubt]),
        ("early", format!("step a; step b; {undo}; step c; step c; {ship}"), &[all, doubt]),
        ("after", format!("step ship; {undo}; {ship}"), &["`ship#2` has no recorded outcome"]),
        ("child", format!("{undo}; step reserve; {child}"), &["so repeat `pay`"]),
        ("wide", format!("{undo}; {call}; {end}"), both),
        ("mapped", format!("{undo}; seq 2 | dtask flow map buy {two}; {end}"), both),
        ("nested", format!("{undo}; {nested}; {end}"), both),
        ("looped", format!("{undo}; dtask flow loop each --from 0 -- {iteration}; {end}"), both),
        ("plain", format!("{undo}; dtask flow call pay -- true; {end}"), &[]),
        ("items", format!("{undo}; seq 2 | dtask flow map pay -- true; {end}"), &[]),
        ("covered", format!("{undo}; {child}"), &[]),
        ("undone", format!("{undo}; step reserve; dtask flow undo back -- true; {ship}"), &[]),
    ];
    for (id, script, ..) in &cases {
        scripts.submit(id, "--max-retries 0", &format!("set -e; {script}"))?;
    }
    for (id, _, causes) in &cases {
        scripts.until(id, "failed")?;
        match causes {
            [] => drop(scripts.cli(&format!("task retry {id}"))?),
            _ => retry_after_refusal(&scripts, id, causes, ALL_STEPS)?,
        }
    }
    cases.iter().try_for_each(|(id, ..)| scripts.until(id, "succeeded"))
}

/// An HTTP function that makes the call in its body, and then fails every request.
fn call_and_fail(stream: TcpStream) -> Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().skip(1).map_while(Result::ok);
    let header = |line: String| line.split_once(": ").map(|(k, v)| (k.to_owned(), v.to_owned()));
    let headers = BTreeMap::from_iter(lines.map_while(header));
    let mut body = vec![0; headers["content-length"].parse()?];
    reader.read_exact(&mut body)?;
    let request: Value = serde_json::from_slice(&body)?;
    let is_first = request["journal"] == json!({}) && !request["body"].is_null();
    let (status, calls) = (if is_first { 202 } else { 500 }, json!({"calls": [request["body"]]}));
    Ok(write!(reader.get_mut(), "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{calls}")?)
}

#[test]
fn http_function_without_a_recorded_start_gets_new_keys_only_on_request() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || listener.incoming().try_for_each(|it| call_and_fail(it?)));
    let scripts = Scripts::start_with(2, &format!("--allow-http {url}"))?;
    let undo = json!({"undo": "u", "task": {"type": "exec", "payload": {"argv": ["true"]}}});
    let child = json!({"type": "http", "durable": true, "max_retries": 0, "payload": {"url": url}});
    let call = json!({"call": "c", "task": child});
    let cases = [("saga", undo), ("parent", call)];
    for (id, body) in &cases {
        let payload = json!({"url": url, "body": body});
        scripts
            .cli(&format!("submit http --durable --id {id} --max-retries 0 --payload {payload}"))?;
    }
    cases.iter().try_for_each(|(id, _)| scripts.until(id, "failed"))?;
    retry_after_refusal(&scripts, "saga", &["its last request"], ALL_STEPS)?;
    retry_after_refusal(&scripts, "parent", &["the child `c`", "its last request"], FROM_FAILED)?;
    let payload = json!({"url": url});
    let options = "--durable --cron @yearly --max-retries 0";
    scripts.cli(&format!("submit http --id edited {options} --payload {payload}"))?;
    scripts.cli("task trigger edited")?;
    ensure!(scripts.cli("task wait edited --run 1").is_err(), "the run has not failed");
    scripts
        .cli(&format!("task update edited --payload {}", json!({"url": format!("{url}/v2")})))?;
    retry_after_refusal(&scripts, "edited", &["before the task was changed"], FROM_FAILED)
}
