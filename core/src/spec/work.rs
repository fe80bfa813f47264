//! Identifies the work of a task, so that a debounce or a unique key merges only tasks that do the
//! same (S140, S141).
//!
//! A task's type usually names its work, and its payload is only an input. All commands, HTTP
//! requests and workflows share one type each, so their payloads name it. Nothing tells the input in
//! `./index 7` from the subcommand in `./ctl invoice`, so all of a command counts (decision 90).
//!
//! `apply` decides by these hashes and stores some of them, so a change to this file needs a new
//! feature level.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use serde::Deserialize;
use serde::de::IgnoredAny;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::workflows::steps;

/// The hash that debounced tasks must share to be merged: that of the type and the command.
pub(crate) fn work_hash(kind: &str, payload: &[u8]) -> u64 {
    xxh3_64_with_seed(kind.as_bytes(), command_hash(kind, payload).unwrap_or(0))
}

/// The hash that tasks with one unique key must share, or `None` if the type names the work.
pub(crate) fn command_hash(kind: &str, payload: &[u8]) -> Option<u64> {
    match kind {
        "exec" => Some(serde_json::from_slice::<Exec>(payload).ok()?.hash()),
        "http" => Some(serde_json::from_slice::<Http>(payload).ok()?.hash()),
        steps::KIND => {
            // A set, because the number of equal steps is an input, like a payload.
            let rows = steps::rows(payload).ok()?;
            let steps = rows.iter().filter_map(|row| row.work().ok());
            let all = steps.map(|step| work_hash(&step.profile.kind, &step.payload));
            Some(hash_all(BTreeSet::from_iter(all).into_iter().map(u64::to_le_bytes)))
        }
        _ => None,
    }
}

fn hash_all(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u64 {
    parts.into_iter().fold(xxh3_64(&[]), |hash, part| xxh3_64_with_seed(part.as_ref(), hash))
}

/// The fields of an `exec` payload that decide what it does.
#[derive(Deserialize)]
struct Exec {
    argv: Vec<String>,
    cwd: Option<String>,
    stdin: Option<String>,
    #[serde(default)]
    env: BTreeMap<String, String>,
    #[serde(default)]
    secret_env: BTreeMap<String, String>,
}

impl Exec {
    fn hash(&self) -> u64 {
        let variables = |all: &BTreeMap<_, _>| hash_all(all.iter().flat_map(<[&String; 2]>::from));
        let parts = [
            hash_all(&self.argv),
            hash_all(&self.stdin),
            variables(&self.env),
            variables(&self.secret_env),
            hash_all(&self.cwd),
        ];
        hash_all(parts.map(u64::to_le_bytes))
    }
}

/// The fields of an `http` payload that decide what it does. The body is its input.
#[derive(Deserialize)]
struct Http {
    url: String,
    method: Option<String>,
    body: Option<IgnoredAny>,
    #[serde(default)]
    upstreams: bool,
}

impl Http {
    fn hash(&self) -> u64 {
        let default = if self.body.is_some() || self.upstreams { "POST" } else { "GET" };
        hash_all([self.method.as_deref().unwrap_or(default), &self.url])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_word_of_a_command_names_its_work() {
        let lines = ["./ctl", "./ctl index", "./ctl invoice", "./ctl in voice", "./ctl index 1"];
        let hashes = lines.map(|line| {
            let payload = json!({"argv": Vec::from_iter(line.split(' '))});
            work_hash("exec", &serde_json::to_vec(&payload).expect("it is JSON"))
        });
        assert_eq!(BTreeSet::from(hashes).len(), lines.len());
    }

    #[test]
    fn payload_of_a_named_type_is_only_its_input() {
        assert_eq!(work_hash("index", b"1"), work_hash("index", b"2"));
        assert_ne!(work_hash("index", b"1"), work_hash("invoice", b"1"));
    }

    #[test]
    fn hashes_follow_the_meaning_of_a_payload_and_not_its_spelling() {
        let command = r#"{"argv":["é"],"env":{"A":"1","B":"2"}}"#;
        let request = r#"{"url":"http://a/b?c","body":1}"#;
        for (one, other, is_same) in [
            (command, r#"{"env":{"B":"2","A":"1"}, "argv":["\u00e9"],"attached":true}"#, true),
            (command, r#"{"argv":["é"],"env":{"A":"1","B":"3"}}"#, false),
            (command, r#"{"argv":["é"],"env":{"A":"1","B":"2"},"cwd":"/"}"#, false),
            (r#"{"argv":["sh"],"stdin":"a"}"#, r#"{"argv":["sh"],"stdin":"b"}"#, false),
            (request, r#"{"url":"http://a/b?c","body":2,"method":"POST"}"#, true),
            (request, r#"{"url":"http://a/b?d","body":1}"#, false),
            (request, r#"{"url":"http://a/e?c","body":1}"#, false),
            (request, r#"{"url":"http://a/b?c","method":"DELETE"}"#, false),
        ] {
            let kind = if one == request { "http" } else { "exec" };
            let [a, b] = [one, other].map(|it| work_hash(kind, it.as_bytes()));
            assert_eq!(a == b, is_same, "{other}");
        }
    }
}
