//! Computes the fingerprint of a script's step or loop from its input and its surroundings.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use dtask_core::id::Token;
use dtask_core::spec::durable::{Fingerprint, StepInput};
use tokio::process::ChildStdin;

use super::wire::Surroundings;
use crate::builtin::secrets::SecretMask;

/// A shell sets these by itself.
const SHELL_VARIABLES: [&str; 4] = ["_", "OLDPWD", "PWD", "SHLVL"];

/// What an attempt has started with. It depends on the worker, so only the script's changes to it
/// are compared.
pub(super) struct Inputs {
    token: Token,
    directory: PathBuf,
    variables: BTreeMap<String, String>,
    /// The inode of the pipe that carries the payload.
    stdin: Option<u64>,
}

impl Inputs {
    pub(super) fn new(token: Token, cwd: Option<&str>) -> Self {
        let directory = Path::new(cwd.unwrap_or(".")).canonicalize().unwrap_or_default();
        Self { token, directory, variables: BTreeMap::new(), stdin: None }
    }

    pub(super) fn started(&mut self, env: &BTreeMap<String, OsString>, stdin: Option<&ChildStdin>) {
        self.stdin = stdin.and_then(|it| rustix::fs::fstat(it).ok()).map(|it| it.st_ino);
        let variables = env.iter().map(|(name, it)| (name.clone(), it.to_string_lossy().into()));
        self.variables = variables.collect();
    }

    /// Secrets are left out, so that rotating one changes nothing, and no hash of one is stored.
    pub(super) fn fingerprint(
        &self,
        input: Option<Vec<u8>>,
        surroundings: Option<Surroundings>,
        mask: &SecretMask,
    ) -> StepInput {
        let Some(input) = input else { return StepInput::ANY };
        let input = Fingerprint::of_input(&mask.unnoted(input));
        let _changes = surroundings.map(|it| self.changes(it, mask));
        StepInput::new(input, input)
    }

    fn changes(&self, surroundings: Surroundings, mask: &SecretMask) -> Vec<u8> {
        let Surroundings { variables, directory, stdin, stdin_inode, has_other_pipe, command } =
            surroundings;
        let directory = Path::new(&directory);
        let directory = directory.strip_prefix(&self.directory).unwrap_or(directory);
        let mut text = format!("{}\0", directory.display());
        for (name, value) in &variables {
            if !SHELL_VARIABLES.contains(&&**name) && self.variables.get(name) != Some(value) {
                let masked = mask.unnoted(value.clone().into());
                text += &format!("{name}={}\0", self.stable(&String::from_utf8_lossy(&masked)));
            }
        }
        // If a step has read from the payload, a replay has more of it left.
        let stdin = if self.stdin == Some(stdin_inode) { Some(Vec::new()) } else { stdin };
        // Unknown data must differ in every attempt.
        let unknown = || format!("unknown {}", self.token).into_bytes();
        let stdin = stdin.filter(|_| !has_other_pipe).unwrap_or_else(unknown);
        [text.into_bytes(), mask.unnoted(command), mask.unnoted(stdin)].join(&0)
    }

    /// Replaces the parts of a value that come from the worker, as in `PATH=$PATH:./bin`.
    fn stable(&self, value: &str) -> String {
        let start = self.directory.to_str().filter(|it| it.len() > 1);
        // The attempt's other variables are short, so they could be a part of any item.
        let parts = self.variables.iter().filter(|(name, value)| {
            ["PATH", "DTASK_TASK_DEADLINE"].contains(&&***name)
                || name.starts_with("DTASK_TASK_") && value.starts_with('/')
        });
        let parts = parts.map(|(_, value)| &**value);
        let parts = parts.chain(start).filter(|it| !it.is_empty());
        parts.fold(value.to_owned(), |value, part| value.replace(part, "\0"))
    }
}
