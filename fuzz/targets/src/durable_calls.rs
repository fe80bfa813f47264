//! Fuzzes what durable services and scripts give to a worker: the calls in a 202 response, names
//! and output. The properties are stated one by one. `frames` has the journal in the worker
//! protocol, and `entry` and `snapshot` have its stored forms.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dtask_core::frame::WorkerFrame;
use dtask_core::id::{SessionId, Token};
use dtask_core::spec::draft::check_id;
use dtask_core::spec::durable::{
    Committed, EntryKind, EntryState, JournalChanges, JournalEntry, JournalWrite, StartedStep,
    Suspension, check_name, escape_name, is_below,
};
use dtask_core::wire::worker::{decode_worker_frame, encode_worker_frame};
use dtask_server::convert::keys::resolve_task_id;
use dtask_worker::flow_fuzzing::{map_output, replayed_code};
use dtask_worker::{SecretMask, commit_calls};
use serde_json::Value;

use crate::meter;

const SECRET: &str = "hunter2";
/// The memory allowed per input byte: `0,` is a child of a map, with its entry and its write.
const FACTOR: usize = 2_000;
/// How often the service sends its response.
const REQUESTS_MAX: usize = 8;
/// The fields that name a call.
const KINDS: [&str; 10] =
    ["step", "sleep", "event", "call", "start", "join", "map", "first", "undo", "release"];

type Journal = BTreeMap<Box<str>, JournalEntry>;

/// The first byte selects the parser, and for a response how its children and waits end.
pub(crate) fn run(data: &[u8]) {
    let Some((&choice, bytes)) = data.split_first() else { return };
    match choice % 4 {
        0 => response(bytes, choice & 4 == 0),
        1 => name(&String::from_utf8_lossy(bytes)),
        _ => output(bytes),
    }
}

/// A service that repeats one response never diverges from its own journal, and never has an entry
/// other than `#started` written twice. An invalid response is refused with the path of the field.
fn response(body: &[u8], succeeds: bool) {
    let (mask, mut journal) = (SecretMask::new(&[SECRET.to_owned()], &[]), Journal::new());
    for _ in 0..REQUESTS_MAX {
        let entries = Vec::from_iter(journal.values().cloned());
        let replayed = meter::bounded(body.len(), FACTOR, || {
            commit_calls(body, entries, &mask, &mut |changes| Ok(commit(&mut journal, changes)))
        });
        let (exit, outcomes) = match replayed {
            Ok(replayed) => replayed,
            Err(error) => {
                let has_path = error.contains("calls") || error.contains(": result");
                // The service chooses the text of its own refusal.
                let is_own = !error.starts_with("invalid 202 response");
                return assert!(has_path || is_own, "{error}");
            }
        };
        check_outcomes(body, &outcomes, &journal);
        match exit.as_ref().map(|exit| &exit.suspension) {
            Some(Some(Suspension::Diverged)) => panic!("{exit:?}"),
            Some(Some(Suspension::Awaits(_))) => settle(&mut journal, succeeds),
            Some(None) => return,
            None => {}
        }
    }
}

/// Stands in for the leader. A write must be valid, survive its frame, and have no secret in a
/// value or a task. Only the entries that hold a call's name may have one.
fn commit(journal: &mut Journal, changes: JournalChanges) -> Committed {
    assert_eq!(changes.check(), Ok(()));
    let write = JournalWrite { token: Token(1), sequence: 1, changes: changes.clone() };
    let (session, frame) = (Some(SessionId(1)), WorkerFrame::Writes(vec![write]));
    let sent = encode_worker_frame(session, frame.clone());
    assert_eq!(decode_worker_frame(sent), Ok((session, frame)));
    let values = changes.entries.iter().filter(|it| it.kind != EntryKind::Change);
    for data in values.map(|it| &it.value).chain(&changes.tasks) {
        assert!(!String::from_utf8_lossy(data).contains(SECRET), "{data:?}");
    }
    let waits = changes.entries.iter().filter(|it| it.is_wait()).cloned().collect();
    for entry in changes.entries {
        let is_start = StartedStep::of_entry(&entry).is_some();
        if entry.kind == EntryKind::Step {
            let started = journal.values().find_map(StartedStep::of_entry);
            assert_eq!(started.map(|it| it.name).as_ref(), Some(&entry.name));
        }
        assert!(journal.insert(entry.name.clone(), entry).is_none() || is_start);
    }
    Committed { waits, ..Committed::default() }
}

/// Ends every wait and child. The first candidate wins a race.
fn settle(journal: &mut Journal, succeeds: bool) {
    let names = Vec::from_iter(journal.keys().cloned());
    for entry in journal.values_mut().filter(|it| it.state == EntryState::Pending) {
        let winner = names.iter().find(|it| is_below(it, &entry.name));
        let key = winner.map_or("", |it| &it[entry.name.len() + 1..]);
        (entry.state, entry.value) = match entry.kind {
            EntryKind::Child if !succeeds => (EntryState::Failed, "task~child.1\nerror".into()),
            EntryKind::Event | EntryKind::First if !succeeds => {
                (EntryState::TimedOut, Bytes::new())
            }
            _ => (EntryState::Succeeded, key.to_owned().into()),
        };
    }
}

/// The next request has only names that the service has given, and each recorded step has the value
/// or the error that the service has given.
fn check_outcomes(body: &[u8], outcomes: &str, journal: &Journal) {
    // A value can be valid JSON that serde_json cannot hold, such as `1e999`.
    let read = |json| serde_json::from_slice::<Value>(json).ok().filter(Value::is_object);
    let Some((body, outcomes)) = read(body).zip(read(outcomes.as_bytes())) else { return };
    let calls = body["calls"].as_array().map_or(&[][..], Vec::as_slice);
    let names = calls.iter().flat_map(|call| KINDS.map(|kind| call[kind].as_str()));
    let names = BTreeSet::from_iter(names.flatten());
    // `a/b` and `a%2Fb` count as one name.
    let escaped = BTreeSet::from_iter(names.iter().map(|it| escape_name(it)));
    if escaped.len() < names.len() {
        return;
    }
    for shown in outcomes.as_object().into_iter().flat_map(|it| it.keys()) {
        let released = shown.strip_suffix("#released").unwrap_or(shown);
        assert!(names.contains(&**shown) || names.contains(released), "{shown:?} in {outcomes}");
    }
    for call in calls {
        let Some(name) = call["step"].as_str() else { continue };
        let Some(entry) = journal.get(&*escape_name(name)) else { continue };
        let field = if call["error"].is_null() { "value" } else { "error" };
        let (given, shown) = (&call[field], &outcomes[name][field]);
        // Bytes in base64 come back as JSON if they are JSON, and deep JSON comes back in base64.
        let is_bytes = given["base64"].is_string() || shown["base64"].is_string();
        let is_masked = String::from_utf8_lossy(&entry.value).contains("***");
        assert!(is_masked || is_bytes || given == shown, "{call}: {outcomes}");
    }
}

/// Any name becomes a valid one that stays as it is, and its step key becomes a task id.
fn name(given: &str) {
    let escaped = escape_name(given);
    assert_eq!(check_name(&escaped).is_ok(), !given.is_empty(), "{escaped:?}");
    assert_eq!(escape_name(&escaped), escaped);
    assert_eq!(escaped == given, given.is_empty() || check_name(given).is_ok());
    let [mut key, mut other] = [format!("shop/a:1:{escaped}@5"), given.to_owned()];
    resolve_task_id(&mut key);
    assert_eq!(check_id("id", &key).is_ok(), !given.is_empty(), "{key:?}");
    resolve_task_id(&mut other);
    assert!(other == given || check_id("id", given).is_err(), "{given:?} is an id already");
}

/// A map prints one line for each result, from which a script can read the result. A replay gives
/// a failed step its exit code again, whatever the step has printed.
fn output(bytes: &[u8]) {
    let child = |value: &[u8]| {
        let value = Bytes::copy_from_slice(value);
        JournalEntry::new("a", EntryKind::Child, EntryState::Succeeded, value)
    };
    let items = Vec::from_iter(bytes.split(|byte| *byte == 0xff).map(child));
    let printed = meter::bounded(bytes.len(), 64, || map_output(&items));
    let lines = Vec::from_iter(printed.split_inclusive(|byte| *byte == b'\n'));
    assert!(lines.len() == items.len() && !printed.contains(&0), "{printed:?}");
    for (line, JournalEntry { value, .. }) in lines.into_iter().zip(&items) {
        let line = &line[..line.len() - 1];
        let text = |json: &[u8]| {
            let unquoted = serde_json::from_slice::<String>(json);
            unquoted.unwrap_or_else(|_| String::from_utf8_lossy(json).into_owned())
        };
        let read = match line.starts_with(b"\"") {
            true => serde_json::from_slice(line).expect("a quoted line is a JSON string"),
            false => String::from_utf8_lossy(line).into_owned(),
        };
        // An object or a list loses its line breaks.
        let is_flat = read == text(value).replace(['\n', '\r'], "")
            && read.trim_start().starts_with(['{', '['])
            && serde_json::from_slice::<serde::de::IgnoredAny>(value).is_ok();
        assert!(is_flat || read == text(value), "{read:?} for {value:?}");
    }
    if let Some((code, stderr)) = bytes.split_first_chunk() {
        let code = i32::from_le_bytes(*code);
        let status = if code < 0 { 128 - i64::from(code) } else { code.into() };
        assert_eq!(replayed_code(code, stderr).map(i64::from), Some(status.clamp(1, 255)));
    }
}
