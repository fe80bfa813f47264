//! Builds the children and compensations that a durable command or `http` task asks for.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use dtask_core::spec::durable::JournalError;
use dtask_core::worker::durable::ChildCall;
use dtask_proto::v1;
use prost::Message as _;
use serde_json::Value;

use super::wire::{Task, TaskInput};
use crate::builtin::secrets::SecretMask;

/// The payloads of a map are in memory together, and each repeats the whole command.
const MAP_BYTES_MAX: usize = 256 << 20;

/// The settings that a child command takes from its parent.
pub(super) struct Parent {
    queue: String,
    /// The `cwd` of the parent's payload.
    cwd: Option<String>,
    /// The directory in which this attempt has started, with symbolic links resolved.
    start: Option<PathBuf>,
}

impl Parent {
    pub(super) fn new(queue: &str, cwd: Option<&str>) -> Self {
        let start = Path::new(cwd.unwrap_or(".")).canonicalize().ok();
        Self { queue: queue.to_owned(), cwd: cwd.map(str::to_owned), start }
    }

    pub(super) fn child(
        &self,
        name: &str,
        task: Task,
        mask: &SecretMask,
    ) -> Result<ChildCall, JournalError> {
        let (spec, kind) = self.spec(&task)?;
        let (payload, compared) = self.payload(&task.input, None);
        let compared = (!task.any_input).then_some(compared);
        without_secrets(name, ChildCall { spec, kind, payload, compared }, mask)
    }

    /// The children of a map: `task` once for each line.
    pub(super) fn items(
        &self,
        name: &str,
        task: Task,
        lines: Vec<String>,
        mask: &SecretMask,
    ) -> Result<Vec<ChildCall>, JournalError> {
        let ((spec, kind), mut bytes) = (self.spec(&task)?, 0);
        let item = |line| {
            let (payload, compared) = self.payload(&task.input, Some(line));
            bytes += payload.len();
            if bytes > MAP_BYTES_MAX {
                return Err(JournalError::permanent(format!(
                    "PAYLOAD_TOO_LARGE: the commands of the map `{name}` exceed {MAP_BYTES_MAX} \
                     bytes together; move the command into a script"
                )));
            }
            without_secrets(
                name,
                ChildCall {
                    spec: spec.clone(),
                    kind: kind.clone(),
                    payload,
                    compared: Some(compared),
                },
                mask,
            )
        };
        lines.into_iter().map(item).collect()
    }

    /// The encoded definition of a task, and its type.
    fn spec(&self, task: &Task) -> Result<(Bytes, Box<str>), JournalError> {
        let mut spec =
            v1::TaskSpec::decode(&task.spec[..]).map_err(|_| JournalError::malformed())?;
        if spec.queue.is_empty() && matches!(task.input, TaskInput::Command { .. }) {
            spec.queue.clone_from(&self.queue);
        }
        Ok((spec.encode_to_vec().into(), spec.r#type.into()))
    }

    /// Returns the payload, and the part of it that a replay compares. The `line` of a map becomes
    /// the payload, or the last argument of a command.
    fn payload(&self, input: &TaskInput, line: Option<String>) -> (Bytes, Bytes) {
        let (mut payload, directory) = match input {
            TaskInput::Payload(payload) => {
                let payload = line.map_or_else(|| payload.clone().into(), Bytes::from);
                return (payload.clone(), payload);
            }
            TaskInput::Command { payload, directory } => (payload.clone(), directory),
        };
        if let Some(Value::Array(argv)) = payload.get_mut("argv") {
            argv.extend(line.map(Value::from));
        }
        // The start directory can have another path on another worker. The child must still find
        // it there, and the value of a map's entry must not change.
        if let Some(directory) = directory {
            let is_start = self.start.as_deref() == Some(Path::new(directory));
            match if is_start { self.cwd.as_ref() } else { Some(directory) } {
                Some(cwd) => payload.insert("cwd".to_owned(), cwd.as_str().into()),
                None => payload.remove("cwd"),
            };
        }
        let mut payload = Value::from(payload);
        let whole = Bytes::from(payload.to_string());
        // A deploy that moves a symbolic link changes the directory of an unchanged script.
        match payload.as_object_mut().and_then(|fields| fields.shift_remove("cwd")) {
            Some(_) => (whole, payload.to_string().into()),
            None => (whole.clone(), whole),
        }
    }
}

/// Refuses a task that contains a secret. Masking it would run the child with a wrong value.
pub(in crate::builtin) fn without_secrets(
    name: &str,
    task: ChildCall,
    mask: &SecretMask,
) -> Result<ChildCall, JournalError> {
    if !mask.is_in(&task.spec) && !mask.is_in(&task.payload) {
        return Ok(task);
    }
    Err(JournalError::permanent(format!(
        "the task of `{}` contains the value of a secret, which the cluster would store; give it \
         the secret's name instead, with --secret-env or secret_headers",
        mask.text(name)
    )))
}
