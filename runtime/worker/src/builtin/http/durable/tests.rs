//! Tests of how the calls of a 202 response are compared with the journal.

use dtask_core::spec::durable::{Committed, EntryKind, EntryState, JournalEntry, Suspension};
use dtask_core::worker::HandlerExit;
use serde_json::{Value, json};

use super::calls;
use super::fuzzing::commit_calls;
use crate::builtin::secrets::SecretMask;

/// Finishes the function with these calls, and adds its writes to `journal`.
fn finish(journal: &mut Vec<JournalEntry>, calls: Value, secret: &str) -> HandlerExit {
    let body = json!({"calls": calls, "result": null}).to_string();
    let mask = SecretMask::new(&[secret.to_owned()], &[]);
    let committed = commit_calls(body.as_bytes(), journal.clone(), &mask, &mut |changes| {
        journal.extend(changes.entries.into_iter().filter(|it| !it.is_guard()));
        Ok(Committed::default())
    });
    committed.expect("the response is valid").0.expect("the attempt ends")
}

#[test]
fn any_difference_in_an_input_diverges_and_writes_nothing() {
    let pay = |name: &str, input: Value| json!({"step": name, "input": input, "value": 1});
    let ada = pay("pay-0", json!({"id": "ada", "token": "old-secret"}));
    let mut journal = Vec::new();
    assert!(finish(&mut journal, json!([ada]), "old-secret").succeeded);
    for (calls, error) in [
        (json!([pay("pay-0", json!({"token": "new-secret", "id": "ada"}))]), None),
        (json!([{"step": "pay-0", "any_input": true}]), None),
        (json!([pay("pay-0", json!({"id": "bob", "token": "new-secret"}))]), Some("another input")),
        (json!([pay("pay-0", Value::Null), pay("pay-1", Value::Null)]), Some("another input")),
        (json!([pay("pay-bob", json!("bob"))]), Some("without reaching")),
        (json!([]), Some("returned without reaching")),
    ] {
        let exit = finish(&mut journal, calls, "new-secret");
        assert_eq!(exit.suspension, error.map(|_| Suspension::Diverged), "{exit:?}");
        assert!(error.map_or(exit.succeeded, |it| exit.error.contains(it)), "{exit:?}");
        assert_eq!(journal.len(), 1);
    }
}

#[test]
fn result_and_the_start_of_the_next_step_share_a_write() {
    let steps = ["a", "b", "c/d"].map(|name| json!({"step": name, "input": null, "value": 1}));
    let (body, mut writes) = (json!({"calls": steps, "result": null}).to_string(), Vec::new());
    commit_calls(body.as_bytes(), Vec::new(), &SecretMask::default(), &mut |changes| {
        writes.push(Vec::from_iter(changes.entries.iter().map(|it| &*it.name)).join(" "));
        Ok(Committed::default())
    })
    .expect("the response is valid");
    assert_eq!(writes, ["#started", "a #started", "b", "c%2Fd#name", "#started", "c%2Fd"]);
}

#[test]
fn long_numbers_in_an_input_are_not_rounded() {
    let call = |number: String| {
        let body = format!(r#"{{"calls":[{{"step":"pay","input":{number}}}]}}"#);
        let parsed = calls::parse(body.as_bytes(), &SecretMask::default());
        let Ok(mut response) = parsed else { panic!("{body} is invalid") };
        response.calls.remove(0).call
    };
    for digits in ["10000000000000000000", "0.1000000000000000000"] {
        assert_ne!(call(format!("{digits}1")), call(format!("{digits}2")));
    }
}

#[test]
fn step_of_release_0_4_matches_any_input() {
    let recorded = JournalEntry::new("pay", EntryKind::Step, EntryState::Succeeded, "1".into());
    assert!(finish(&mut vec![recorded], json!([{"step": "pay", "input": 7}]), "secret").succeeded);
}

#[test]
fn wrong_field_is_refused_with_its_path() {
    let step = |name: &str| json!({"step": name, "input": null});
    let listed = |calls: Value| json!({"calls": calls});
    for (body, error) in [
        (json!({"calls": [], "reslt": 1}), "reslt: is not a field"),
        (listed(json!([{"step": "a"}])), r#"as in {"step":"a","input":"#),
        (listed(json!([{"stp": "a"}])), "calls[0]: needs one of the fields step, "),
        (listed(json!([{"step": "a", "input": 1, "valu": 1}])), "calls[0].valu: is not a field"),
        (listed(json!([step("a"), step("a")])), "calls[1].step: an earlier call is named \"a\""),
        (listed(json!([step("a/b"), step("a%2Fb")])), "an earlier call is named"),
        (listed(json!([step("a#released"), {"release": "a"}])), "calls[1].release: an earlier"),
        (listed(json!([{"sleep": "a", "for": 5}])), "calls[0].for: expected a string"),
        (listed(json!([{"call": "a", "task": {"typ": "t"}}])), "calls[0].task.typ: unknown field"),
    ] {
        let parsed = calls::parse(body.to_string().as_bytes(), &SecretMask::default());
        let refusal = parsed.ok().and_then(|it| it.refusal);
        assert!(refusal.is_some_and(|it| it.contains(error)), "{body}");
    }
}
