//! Tests of durable `http` tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::durable::script_cluster::{PATIENCE, Scripts};
use crate::durable::steps::{drain, until_interrupted};

const AS_IS: &str = "as is";
/// The value of a step whose response is lost.
const LOST: &str = "lost";

/// A cluster whose worker may call a scripted service. The task's body is a list of responses, each
/// a status and a body, and the attempts of a task get them in turn. A response is repeated until its
/// steps have been announced and run, unless its third element is `AS_IS`. Any other third element
/// is a file for which each step waits.
struct Service {
    scripts: Scripts,
    url: String,
    requests: Receiver<Request>,
}

struct Request {
    key: String,
    attempt: String,
    body: Value,
}

impl Service {
    fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}/allowed", listener.local_addr()?);
        let (sender, requests) = mpsc::channel();
        std::thread::spawn(move || {
            let mut turns = BTreeMap::new();
            for stream in listener.incoming().flatten() {
                respond(stream, &mut turns, &sender).expect("the worker sends a valid request");
            }
        });
        Ok(Self { scripts: Scripts::start_with(2, &format!("--allow-http {url}"))?, url, requests })
    }

    fn submit(&self, id: &str, responses: Value) -> Result<()> {
        let secret_headers = json!({"Authorization": "PASSWORD"});
        let payload = json!({"url": self.url, "body": responses, "secret_headers": secret_headers});
        submit(&self.scripts, id, "--durable", &payload)
    }

    /// The `step` of each request that has had one since the last call.
    fn named_steps(&self) -> Vec<Value> {
        self.requests.try_iter().filter_map(|it| it.body.get("step").cloned()).collect()
    }
}

fn submit(scripts: &Scripts, id: &str, options: &str, payload: &Value) -> Result<()> {
    let file = scripts.0.folder().join("payload.json");
    std::fs::write(&file, payload.to_string())?;
    let shared = format!("--backoff-base 10ms --payload @{}", file.display());
    scripts.cli(&format!("submit http --id {id} {shared} {options}")).map(drop)
}

fn respond(
    stream: TcpStream,
    turns: &mut BTreeMap<String, usize>,
    requests: &Sender<Request>,
) -> Result<()> {
    let (mut reader, mut headers) = (BufReader::new(stream), BTreeMap::new());
    for line in reader.by_ref().lines().skip(1) {
        let line = line?;
        let Some((name, value)) = line.split_once(": ") else { break };
        headers.insert(name.to_owned(), value.to_owned());
    }
    let mut body = vec![0; headers["content-length"].parse()?];
    reader.read_exact(&mut body)?;
    let body: Value = serde_json::from_slice(&body)?;
    let turn = turns.entry(headers["dtask-task-id"].clone()).or_default();
    let responses = body.get("body").unwrap_or(&body).as_array().context("no responses")?;
    let mut response = responses[(*turn).min(responses.len() - 1)].clone();
    let gate = response[2].as_str().filter(|it| *it != AS_IS && body["step"].is_object());
    let gate = gate.map(str::to_owned);
    if response[2] == AS_IS || !announce(&body, &mut response) {
        *turn += 1;
    }
    let text = response[1]
        .to_string()
        .replace("AUTHORIZATION", headers.get("authorization").map_or("", |it| it));
    let response = format!("HTTP/1.1 {} X\r\nconnection: close\r\n\r\n{text}", response[0]);
    let attempt = headers["dtask-task-attempt"].clone();
    // The test may have ended.
    let _ = requests.send(Request { key: headers["idempotency-key"].clone(), attempt, body });
    let started = Instant::now();
    while gate.as_ref().is_some_and(|it| !Path::new(it).exists()) && started.elapsed() < PATIENCE {
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(reader.get_mut().write_all(response.as_bytes())?)
}

/// Gives the named step an outcome. Returns true if the response now ends by announcing a step.
fn announce(request: &Value, response: &mut Value) -> bool {
    let mut calls = response[1]["calls"].as_array().cloned().unwrap_or_default();
    for (index, call) in calls.iter_mut().enumerate() {
        let Some(name) = call["step"].as_str() else { continue };
        let is_named = request["step"]["name"] == name && request["step"]["input"] == call["input"];
        if is_named && call["value"] == LOST {
            *response = json!([503, LOST]);
            break;
        } else if is_named {
            call["value"] = call["value"].clone();
            response[1]["calls"][index] = call.clone();
        } else if request["journal"][name]["state"].as_str().is_none_or(|it| it == "pending") {
            call.as_object_mut().expect("a call").retain(|it, _| it != "value" && it != "error");
            *response = accepted(&calls[..=index]);
            return true;
        }
    }
    false
}

fn accepted(calls: &[Value]) -> Value {
    json!([202, {"calls": calls}])
}

fn finished(calls: &[Value]) -> Value {
    json!([202, {"calls": calls, "result": "done"}])
}

fn exec(argv: &[&str]) -> Value {
    json!({"type": "exec", "payload": {"argv": argv}, "max_retries": 0})
}

#[test]
fn requests_carry_each_outcome_and_repeat_a_key_only_with_the_same_journal() -> Result<()> {
    let service = Service::start()?;
    let calls = [
        json!({"step": "login", "input": null, "value": {"user": 7}}),
        json!({"step": "check", "input": null, "error": "declined AUTHORIZATION"}),
        json!({"start": "hello", "task": exec(&["echo", "hi"])}),
        json!({"call": "bad", "task": exec(&["false"])}),
        json!({"join": "hello"}),
        json!({"sleep": "nap", "for": "1ms"}),
        json!({"event": "never", "timeout": "1ms"}),
        json!({"first": "race", "tasks": {"a": exec(&["echo", "7"])}, "events": ["stop"]}),
        json!({"map": "none", "task": {"type": "exec"}, "payloads": []}),
        json!({"undo": "refund", "task": exec(&["true"])}),
    ];
    // The last response is repeated until the function reaches this step.
    let last = finished(&[&calls[..], &[json!({"step": "last", "input": null})]].concat());
    service.submit("all", json!([accepted(&calls[..1]), [503, "busy"], last]))?;
    ensure!(service.scripts.result("all")? == "done");

    let requests = Vec::from_iter(service.requests.try_iter());
    let keys = BTreeSet::from_iter(requests.iter().map(|it| &it.key));
    ensure!(requests[2].key == requests[3].key && keys.len() == requests.len() - 1, "{keys:?}");
    ensure!(requests[0].body["journal"] == json!({}) && requests[0].key.starts_with("all:1:"));
    let journal = &requests.last().context("no request")?.body["journal"];
    let [hello, bad] = ["hello", "bad"].map(|name| journal[name]["id"].as_str().unwrap_or("none"));
    ensure!(service.scripts.result(hello)? == "hi" && bad.starts_with("all~child."));
    let expected = json!({
        "login": {"state": "succeeded", "value": {"user": 7}},
        "check": {"state": "failed", "error": "declined ***"},
        "hello": {"state": "succeeded", "value": "hi", "id": hello},
        "bad": {"state": "failed", "error": "exit code 1", "id": bad},
        "nap": {"state": "succeeded", "value": null},
        "never": {"state": "timed_out"},
        "race": {"state": "succeeded", "key": "a", "value": "7"},
        "none": {"state": "succeeded", "value": []},
        "refund": {"state": "succeeded", "value": null},
    });
    for (name, outcome) in expected.as_object().context("an object")? {
        ensure!(journal[name] == *outcome, "{name}: {journal:#}");
    }
    let login = json!({"step": "login", "input": null, "value": "AUTHORIZATION"});
    service.submit("masked", json!([finished(&[login, json!({"step": "use", "input": null})])]))?;
    service.scripts.fails("masked", "OUTPUT_MASKED").map(drop)
}

#[test]
fn later_attempts_show_names_as_they_were_given_and_text_as_a_string() -> Result<()> {
    let service = Service::start()?;
    let url = format!("https://example.com/{}#top", "x".repeat(100));
    let payloads = [false, true].map(|text| json!({"argv": ["echo", "42"], "text": text}));
    let calls = [
        json!({"step": url, "input": null, "value": 1}),
        json!({"step": "50%2F", "input": null, "value": 2}),
        json!({"undo": "un/do", "task": exec(&["true"])}),
        json!({"release": "un/do"}),
        json!({"start": "in/put", "task": exec(&["echo", "hi"])}),
        json!({"join": "in/put"}),
        json!({"first": "ra/ce", "tasks": {"eu/#1": exec(&["echo", "7"])}}),
        json!({"map": "ea/ch", "task": {"type": "exec"}, "payloads": payloads}),
    ];
    // The join, the race and the map each end an attempt.
    let all = accepted(&calls);
    service.submit("paths", json!([all, all, all, finished(&calls)]))?;
    service.scripts.until("paths", "succeeded")?;
    let last = service.requests.try_iter().last().context("no request")?;
    let journal = &last.body["journal"];
    let mut expected = json!({
        "50%2F": {"state": "succeeded", "value": 2},
        "un/do": {"state": "succeeded", "value": null},
        "un/do#released": {"state": "succeeded", "value": null},
        "in/put": {"state": "succeeded", "value": "hi", "id": journal["in/put"]["id"]},
        "ra/ce": {"state": "succeeded", "key": "eu/#1", "value": "7"},
        "ea/ch": {"state": "succeeded", "value": [42, "42"]},
    });
    expected[url.as_str()] = json!({"state": "succeeded", "value": 1});
    ensure!(*journal == expected, "{journal:#}");
    Ok(())
}

#[test]
fn pause_drain_and_near_timeout_record_the_running_step_and_start_no_other() -> Result<()> {
    let mut service = Service::start()?;
    let steps = ["a", "b"].map(|name| json!({"step": name, "input": null}));
    for (id, timeout) in [("paused", "1h"), ("late", "8s"), ("drained", "1h")] {
        let (scripts, requests) = (&mut service.scripts, &service.requests);
        let gate = scripts.0.folder().join(format!("{id}.go"));
        let body = json!([[202, {"calls": steps, "result": null}, gate]]);
        let options = format!("--durable --max-retries 0 --timeout {timeout}");
        submit(scripts, id, &options, &json!({"url": service.url, "body": body}))?;
        requests.recv_timeout(PATIENCE)?;
        requests.recv_timeout(PATIENCE)?;
        match id {
            "paused" => drop(scripts.cli("task pause paused")?),
            "late" => std::thread::sleep(Duration::from_millis(3_400)),
            _ => drain(scripts)?,
        }
        std::fs::write(gate, "")?;
        until_interrupted(scripts, id)?;
        if id == "paused" {
            ensure!(requests.try_recv().is_err());
            scripts.cli("task resume paused")?;
        } else if id == "drained" {
            scripts.0.kill_worker(1)?;
            scripts.0.restart_worker(1)?;
        }
        let Request { attempt, body, .. } = requests.recv_timeout(PATIENCE)?;
        // One write has the result of `a` and the start of `b`, but no request has named `b`.
        let journal =
            json!({"a": {"state": "succeeded", "value": null}, "b": {"state": "pending"}});
        ensure!(attempt == "2" && body["journal"] == journal, "{id}: {body}");
        scripts.until(id, "succeeded")?;
        ensure!(requests.try_iter().count() == 1);
    }
    Ok(())
}

#[test]
fn step_is_retried_with_new_keys_and_another_type_of_child_diverges() -> Result<()> {
    let service = Service::start()?;
    let calls = [
        json!({"undo": "refund", "task": exec(&["true"])}),
        json!({"release": "refund"}),
        json!({"step": "pay", "input": null, "error": "busy", "retries": 2, "retry_delay": "0s"}),
    ];
    let failed = accepted(&calls);
    service.submit("tries", json!([failed, failed, failed, finished(&calls)]))?;
    service.scripts.until("tries", "succeeded")?;
    let requests = Vec::from_iter(service.requests.try_iter());
    let tries = Vec::from_iter(requests.iter().filter(|it| it.body["step"].is_object()));
    ensure!(BTreeSet::from_iter(tries.iter().map(|it| &it.key)).len() == 3);
    let (third, last) = (&tries[2].body, &requests.last().context("no request")?.body["journal"]);
    ensure!(third["retries"]["pay"] == 2 && third["step"] == tries[0].body["step"], "{third}");
    ensure!(last["pay"]["error"] == "busy" && last["refund#released"].is_object(), "{last}");

    let start = |kind: &str| accepted(&[json!({"start": "a", "task": {"type": kind}})]);
    service.submit("typed", json!([start("old"), start("new")]))?;
    service.scripts.until("typed", "diverged")
}

#[test]
fn unusable_202_fails_without_a_retry_and_a_wrong_call_diverges() -> Result<()> {
    let service = Service::start()?;
    let step = json!({"step": "a", "input": null});
    let one = |call: Value| accepted(&[call]);
    let cases = [
        (json!([202, "queued"]), "invalid 202 response"),
        (one(step.clone()), "no new call and no pending wait"),
        (json!([202, {"id": 7}]), "it has no field `calls`"),
        (one(json!({"sleep": "", "for": "1s"})), "the name \"\" is invalid"),
        (one(json!({"call": "a", "task": {"type": "t", "id": "x"}})), "cannot have `id`"),
    ];
    let secret = one(json!({"call": "a", "task": exec(&["echo", "AUTHORIZATION"])}));
    let as_is = |calls: Value| json!([[202, {"calls": calls}, AS_IS]]);
    let refused = [
        (as_is(json!([{"step": "a", "input": 1, "value": 2}])), "before a request named it"),
        (as_is(json!([step, {"event": "b"}])), "before a request named it"),
        (as_is(json!([step])), "has no outcome for it"),
        (json!([one(json!({"step": "a"}))]), "calls[0].input: is required"),
        (json!([secret]), "value of a secret"),
        (json!([one(step.clone()), [200, "done"]]), "200 OK without listing its calls"),
        (json!([[200, {"calls": [step]}]]), "200 OK without listing its calls"),
        (json!([[200, "down for maintenance"]]), "200 OK without listing its calls"),
    ];
    for (number, (response, _)) in cases.iter().enumerate() {
        service.submit(&format!("case{number}"), json!([response]))?;
    }
    for (number, (responses, _)) in refused.iter().enumerate() {
        service.submit(&format!("refused{number}"), responses.clone())?;
    }
    for (number, (_, error)) in cases.iter().enumerate() {
        let last = service.scripts.fails(&format!("case{number}"), error)?;
        ensure!(last["attempt"] == 1, "{last}");
    }
    for (number, (_, error)) in refused.iter().enumerate() {
        service.scripts.diverges(&format!("refused{number}"), error)?;
    }
    submit(&service.scripts, "get", "--durable", &json!({"url": service.url, "method": "GET"}))?;
    service.scripts.fails("get", "a GET cannot carry the journal").map(drop)
}

#[test]
fn step_that_lost_its_reply_is_not_replaced_by_another_name_or_input() -> Result<()> {
    let service = Service::start()?;
    let lost = accepted(&[json!({"step": "pay", "input": 1, "value": LOST})]);
    let advice = "the started step `pay`; deploy the earlier code again";
    for (id, name, input, error) in
        [("name", "pay2", 1, advice), ("input", "pay", 2, "another input")]
    {
        service.submit(id, json!([lost, finished(&[json!({"step": name, "input": input})])]))?;
        service.scripts.diverges(id, error)?;
        let named = service.named_steps();
        ensure!(matches!(&named[..], [it] if it["name"] == "pay" && it["input"] == 1), "{named:?}");
    }
    Ok(())
}

#[test]
fn step_that_lost_its_reply_keeps_its_key_after_a_compensation() -> Result<()> {
    let service = Service::start()?;
    let calls = |value: &str| {
        let undo = json!({"undo": "free", "task": exec(&["true"])});
        let pay = json!({"step": "pay", "input": 1, "value": value});
        [undo, json!({"step": "book", "input": 1}), pay]
    };
    let body = json!([accepted(&calls(LOST)), finished(&calls("paid"))]);
    let payload = json!({"url": service.url, "body": body});
    submit(&service.scripts, "saga", "--durable --max-retries 0", &payload)?;
    service.scripts.until("saga", "failed")?;
    let first = service.named_steps();
    let refusal = service.scripts.cli("task retry saga").err().context("not refused")?;
    ensure!(refusal.to_string().contains("`pay`"), "{refusal}");
    service.scripts.cli("task retry saga --from /failed")?;
    service.scripts.until("saga", "succeeded")?;
    let second = service.named_steps();
    ensure!(first[0]["key"] != second[0]["key"] && first[1] == second[1], "{first:?} {second:?}");
    Ok(())
}

#[test]
fn step_before_an_invalid_call_is_recorded() -> Result<()> {
    let service = Service::start()?;
    let calls = [json!({"step": "pay", "input": 1}), json!({"event": "a", "timout": "1s"})];
    service.submit("typo", json!([accepted(&calls), finished(&calls[..1])]))?;
    service.scripts.until("typo", "succeeded")?;
    ensure!(service.named_steps().len() == 1);
    Ok(())
}

#[test]
fn response_that_skips_a_recorded_call_diverges() -> Result<()> {
    let service = Service::start()?;
    let recorded = accepted(&[json!({"step": "old", "input": null})]);
    for (id, calls) in [("renamed", &[json!({"step": "new", "input": null})][..]), ("removed", &[])]
    {
        service.submit(id, json!([recorded, accepted(calls)]))?;
        // The requests of later attempts show what the first has committed.
        let is_repeated = |_: &_| Ok((service.scripts.attempts(id)?.len() > 2).then_some(()));
        service.scripts.0.until("the attempt is repeated", PATIENCE, is_repeated)?;
        service.scripts.until(id, "diverged")?;
    }
    ensure!(service.requests.try_iter().all(|it| it.body["journal"].get("new").is_none()));
    Ok(())
}

#[test]
fn plain_task_succeeds_with_202() -> Result<()> {
    let service = Service::start()?;
    submit(&service.scripts, "plain", "", &json!({"url": service.url, "body": [[202, "queued"]]}))?;
    ensure!(service.scripts.result("plain")? == "queued");
    Ok(())
}

#[cfg(feature = "services")]
mod services {
    use dtask_tests::process::{free_port, spawn};
    use dtask_tests::{root, text};
    use std::process::{Child, Command};

    use super::*;

    struct Example(Child);

    impl Drop for Example {
        fn drop(&mut self) {
            let _ = (self.0.kill(), self.0.wait());
        }
    }

    /// Starts the guide's service with these replacements in its code, and submits an order.
    fn order(edits: &[(&str, &str)]) -> Result<(Scripts, Example)> {
        let port = free_port()?;
        let url = format!("http://127.0.0.1:{port}");
        let scripts = Scripts::start_with(1, &format!("--allow-http {url}"))?;
        let page = text(&root().join("docs/guides/handlers.md")).1;
        let program =
            page.split("```").find_map(|block| block.strip_prefix("python\n# service.py PORT"));
        let mut program = program.context("the guide has no example")?.to_owned();
        for (old, new) in edits {
            ensure!(program.contains(old), "the example lacks {old:?}");
            program = program.replace(old, new);
        }
        let mut python = Command::new("python3");
        python.args(["-c", &program, &port.to_string()]);
        let example = Example(spawn(python, &scripts.0.folder().join("service.log"))?);
        scripts.0.until("the service listens", PATIENCE, |_| {
            Ok(TcpStream::connect(("127.0.0.1", port)).ok())
        })?;

        submit(
            &scripts,
            "order",
            "--durable",
            &json!({"url": url, "body": {"items": ["pen", "ink"]}}),
        )?;
        Ok((scripts, example))
    }

    #[test]
    fn example_in_the_guide_refuses_a_closure() -> Result<()> {
        let (scripts, _example) =
            order(&[(r#""charge", charge"#, r#""charge", lambda key, _: charge(key, body)"#)])?;
        scripts.diverges("order", "only through its arguments")
    }

    #[test]
    fn example_in_the_guide_completes_an_order() -> Result<()> {
        // A step may change its argument, and the function may catch errors and start children.
        let caught = r#"    try: flow.call("start", "s", task={"type": "exec", "payload": {"argv": ["true"]}})
    except Exception: return "caught"
    cents ="#;
        let edits = [
            ("450 * len(items)", "450 * len(items) + 0 * len(items.pop())"),
            ("    cents =", caught),
        ];
        let (scripts, _example) = order(&edits)?;
        scripts.until("order", "event")?;
        scripts.cli("task send order approval \"ada\"")?;
        let result = scripts.result("order")?;
        let labels = ["shipped pen", "shipped ink"];
        ensure!(result == json!({"cents": 900, "approver": "ada", "labels": labels}), "{result}");
        Ok(())
    }
}
