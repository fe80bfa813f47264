//! Identifies the work of a task, so that a debounce or a unique key merges only tasks that do the
//! same (S140, S141).
//!
//! A task's type usually names its work. All commands, HTTP requests and workflows share one type
//! each, so their payloads name it. `apply` decides by these hashes and stores some of them, so a
//! change to this file needs a new feature level.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use serde::Deserialize;
use serde::de::IgnoredAny;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::workflows::steps;

/// Programs that run the script in their first argument. A version can follow the name.
const INTERPRETERS: [&str; 11] =
    ["sh", "bash", "dash", "ksh", "zsh", "python", "node", "perl", "ruby", "php", "Rscript"];
/// Programs and scripts whose arguments name the work, at a position that only they know.
const LAUNCHERS: &str = "env sudo su runuser nice ionice nohup setsid time timeout flock xargs \
    ssh curl wget git docker podman kubectl make java go dotnet deno bun npm npx yarn pnpm uv \
    poetry pipenv bundle cargo rake rails artisan manage.py django-admin flask";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    /// Without the arguments of a program, or the query of a URL.
    Program,
    Command,
}

/// The hash by which tasks are debounced: that of the type and the program.
pub(crate) fn program_hash(kind: &str, payload: &[u8]) -> u64 {
    work_hash(kind, payload, Detail::Program)
}

/// The hash that tasks with one unique key must share, or `None` if the type names the work.
pub(crate) fn command_hash(kind: &str, payload: &[u8]) -> Option<u64> {
    payload_hash(kind, payload, Detail::Command)
}

fn work_hash(kind: &str, payload: &[u8], detail: Detail) -> u64 {
    xxh3_64_with_seed(kind.as_bytes(), payload_hash(kind, payload, detail).unwrap_or(0))
}

fn payload_hash(kind: &str, payload: &[u8], detail: Detail) -> Option<u64> {
    match kind {
        "exec" => Some(serde_json::from_slice::<Exec>(payload).ok()?.hash(detail)),
        "http" => Some(serde_json::from_slice::<Http>(payload).ok()?.hash(detail)),
        steps::KIND => {
            // A set, because the number of equal steps is an input, like a payload.
            let rows = steps::rows(payload).ok()?;
            let steps = rows.iter().filter_map(|row| row.work().ok());
            let all = steps.map(|step| work_hash(&step.profile.kind, &step.payload, detail));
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
    fn hash(&self, detail: Detail) -> u64 {
        let variables = |all: &BTreeMap<_, _>| hash_all(all.iter().flat_map(<[&String; 2]>::from));
        let parts = match self.program().filter(|_| detail == Detail::Program) {
            Some(program) => [hash_all(program), 0, 0, 0],
            None => [
                hash_all(&self.argv),
                hash_all(&self.stdin),
                variables(&self.env),
                variables(&self.secret_env),
            ],
        };
        hash_all(parts.into_iter().chain([hash_all(&self.cwd)]).map(u64::to_le_bytes))
    }

    /// The words that name the program, or `None` if any part of the command may name it.
    fn program(&self) -> Option<&[String]> {
        let name = file_name(self.argv.first()?);
        let name = name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '.');
        let len = match self.argv.get(1).map(String::as_str) {
            _ if !INTERPRETERS.contains(&name) => 1,
            Some("-c") => 3,
            Some("-m") if name == "python" => 3,
            Some(script) if !script.starts_with(['-', '+']) => 2,
            Some(_) | None => return None,
        };
        let last = file_name(self.argv.get(len - 1)?);
        self.argv.get(..len).filter(|_| !LAUNCHERS.split(' ').any(|it| it == last))
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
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
    fn hash(&self, detail: Detail) -> u64 {
        let default = if self.body.is_some() || self.upstreams { "POST" } else { "GET" };
        let url = match self.url.split_once('?') {
            Some((path, _)) if detail == Detail::Program => path,
            Some(_) | None => &self.url,
        };
        hash_all([self.method.as_deref().unwrap_or(default), url])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn exec(line: &str) -> Vec<u8> {
        serde_json::to_vec(&json!({"argv": Vec::from_iter(line.split(' '))})).expect("it is JSON")
    }

    #[test]
    fn program_of_an_interpreter_includes_its_script() {
        for (one, other, is_same) in [
            ("./index 1", "./index 2", true),
            ("./index 1", "./invoice 1", false),
            ("/usr/bin/python3.12 index.py 1", "/usr/bin/python3.12 index.py 2", true),
            ("/usr/bin/python3.12 index.py", "/usr/bin/python3.12 invoice.py", false),
            ("python -m index 1", "python -m index 2", true),
            ("python -m index", "python -m invoice", false),
            ("sh -c index 1", "sh -c index 2", true),
            ("sh -c index", "sh -c invoice", false),
            ("bash -o pipefail -c index", "bash -o pipefail -c invoice", false),
            ("python manage.py index", "python manage.py invoice", false),
            ("bin/rails index", "bin/rails invoice", false),
            ("timeout 5 ./index", "timeout 5 ./invoice", false),
            ("timeout 5 ./index", "timeout 5 ./index", true),
        ] {
            let hashes = [one, other].map(|line| program_hash("exec", &exec(line)));
            assert_eq!(hashes[0] == hashes[1], is_same, "{one} and {other}");
        }
    }

    #[test]
    fn hashes_follow_the_meaning_of_a_payload_and_not_its_spelling() {
        let command = r#"{"argv":["é"],"env":{"A":"1","B":"2"}}"#;
        let request = r#"{"url":"http://a/b?c","body":1}"#;
        for (one, other, same_program, same_command) in [
            (
                command,
                r#"{"env":{"B":"2","A":"1"}, "argv":["\u00e9"],"attached":true}"#,
                true,
                true,
            ),
            (command, r#"{"argv":["é"],"env":{"A":"1","B":"3"}}"#, true, false),
            (command, r#"{"argv":["é"],"env":{"A":"1","B":"2"},"cwd":"/"}"#, false, false),
            (r#"{"argv":["sh"],"stdin":"a"}"#, r#"{"argv":["sh"],"stdin":"b"}"#, false, false),
            (request, r#"{"url":"http://a/b?c","body":2,"method":"POST"}"#, true, true),
            (request, r#"{"url":"http://a/b?d","body":1}"#, true, false),
            (request, r#"{"url":"http://a/e?c","body":1}"#, false, false),
            (request, r#"{"url":"http://a/b?c","method":"DELETE"}"#, false, false),
        ] {
            let kind = if one == request { "http" } else { "exec" };
            let [a, b] = [one, other].map(str::as_bytes);
            assert_eq!(program_hash(kind, a) == program_hash(kind, b), same_program, "{other}");
            assert_eq!(command_hash(kind, a) == command_hash(kind, b), same_command, "{other}");
        }
    }
}
