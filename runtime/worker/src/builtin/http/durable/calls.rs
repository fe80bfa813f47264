//! Parses the calls in a 202 response. An error starts with the path of the invalid field.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dtask_client::api::{ApiError, json};
use dtask_core::spec::durable::{Fingerprint, StepInput, escape_name};
use dtask_core::spec::text::parse_duration_ms;
use dtask_core::worker::durable::{Call, ChildCall, StepRetries};
use prost::Message as _;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::builtin::durable::children::without_secrets;
use crate::builtin::outcome::unless_masked;
use crate::builtin::secrets::SecretMask;

/// The fields that say what a call is. The value of each is the call's name.
const KINDS: [&str; 10] =
    ["step", "sleep", "event", "call", "start", "join", "map", "first", "undo", "release"];

/// A float holds every number with this many digits.
const EXACT_DIGITS_MAX: usize = 15;

pub(super) struct ListedCall {
    pub(super) name: Box<str>,
    pub(super) call: Call,
    /// A step's input as the service has written it.
    pub(super) input: Option<Box<RawValue>>,
    /// For a step that the service has run: whether it has failed, and its result or error.
    pub(super) step_end: Option<(bool, Bytes)>,
    /// Applies if `step_end` is a failure.
    pub(super) retries: Option<StepRetries>,
}

#[derive(Default)]
pub(super) struct Response {
    /// The calls before the first invalid one.
    pub(super) calls: Vec<ListedCall>,
    /// Set if the function has returned.
    pub(super) result: Option<Bytes>,
    /// Why the run diverges after `calls`. One of them can be a step that must still be recorded.
    pub(super) refusal: Option<String>,
}

#[derive(Deserialize)]
struct Value(#[serde(with = "dtask_proto::json::value")] Bytes);

/// The fields of a response or a call that have not been read yet.
struct Fields<'a> {
    unread: BTreeMap<String, &'a RawValue>,
    mask: &'a SecretMask,
}

/// An error means that the service is not a durable function.
pub(super) fn parse(body: &[u8], mask: &SecretMask) -> Result<Response, String> {
    let expected = |wrong: &str| format!(r#"{wrong}; expected {{"calls":[…]}}"#);
    let unread: BTreeMap<_, _> = json::read(body)
        .map_err(|error| expected(&error.0.detail.replace("the request body", "it")))?;
    if !unread.contains_key("calls") {
        return Err(expected("it has no field `calls`"));
    }
    let mut response = Response::default();
    if let Err(wrong) = (Fields { unread, mask }).read_into(&mut response) {
        response.refusal = Some(format!("invalid 202 response: {}", wrong.trim_start_matches('.')));
    }
    Ok(response)
}

impl<'a> Fields<'a> {
    fn read_into(mut self, response: &mut Response) -> Result<(), String> {
        let (mask, mut names) = (self.mask, BTreeSet::new());
        for (index, unread) in self.required::<Vec<_>>("calls")?.into_iter().enumerate() {
            let mut fields = Fields { unread, mask };
            let at_call = |wrong| format!(".calls[{index}]{wrong}");
            response.refusal = fields.optional("refuse").map_err(at_call)?;
            if response.refusal.is_some() {
                return Ok(());
            }
            response.calls.push(fields.call(&mut names).map_err(at_call)?);
        }
        let has_result = self.unread.contains_key("result");
        let result = self.optional("result")?.map(|Value(it)| unless_masked(it, mask));
        if let Some(field) = self.unread.keys().next() {
            return Err(format!(".{field:.100}: is not a field; use `calls` and `result`"));
        }
        response.result = has_result.then(|| result.unwrap_or_default());
        Ok(())
    }

    /// `names` has the escaped names of the earlier calls.
    fn call(mut self, names: &mut BTreeSet<Box<str>>) -> Result<ListedCall, String> {
        let kind = KINDS.into_iter().find(|kind| self.unread.contains_key(*kind));
        let kind = kind.ok_or_else(|| format!(": needs one of the fields {}", KINDS.join(", ")))?;
        let name: Box<str> = self.required(kind)?;
        // The service finds an outcome by its name, so it would mistake a repeat for the first use.
        let suffix = if kind == "release" { "#released" } else { "" };
        let escaped = Box::<str>::from(escape_name(&name));
        let entry = format!("{escaped}{suffix}");
        // The outcome of a release also takes the name that a call `NAME#released` would have.
        let outcome = escape_name(&format!("{name}{suffix}")).into_owned();
        if kind != "join" {
            if names.contains(&*entry) || names.contains(&*outcome) {
                return Err(format!(
                    ".{kind}: an earlier call is named {entry:?}; add a number to it"
                ));
            }
            names.extend([entry.into(), outcome.into()]);
        }
        let (listed_name, mut step_end, mut retries) = (name.clone(), None, None);
        let input = self.unread.get("input").map(|it| (*it).to_owned());
        let any_input = matches!(kind, "step" | "call" | "start" | "undo" | "first")
            && self.optional::<bool>("any_input")?.unwrap_or(false);
        let compared = |task: ChildCall| ChildCall {
            compared: (!any_input).then(|| canonical(&task.payload)),
            ..task
        };
        let call = match kind {
            "step" => {
                let has_value = self.unread.contains_key("value");
                step_end = match (self.optional::<String>("error")?, self.optional("value")?) {
                    (Some(_), Some(_)) => {
                        return Err(".error: a step with a value has no error".into());
                    }
                    (Some(error), None) => Some((true, self.mask.all(error.into()))),
                    (None, Some(Value(value))) => Some((false, unless_masked(value, self.mask))),
                    (None, None) => has_value.then(|| (false, Bytes::new())),
                };
                retries = self.retries()?;
                Call::Step { input: self.input(&name, any_input)?, name }
            }
            "sleep" => Call::Sleep { name, ms: self.duration("for")?.ok_or(".for: is required")? },
            "event" => Call::Event { name, timeout_ms: self.duration("timeout")? },
            "call" => Call::Child { task: compared(self.task(&name)?), name },
            "start" => Call::Start { task: compared(self.task(&name)?), name },
            // The name can also be `RACE/KEY`.
            "join" => Call::Join(if names.contains(&escaped) { escaped } else { name }),
            "undo" => Call::Undo { task: compared(self.task(&name)?), name },
            "release" => Call::Release(name),
            "map" => {
                let ChildCall { spec, kind, payload, .. } = self.task(&name)?;
                if !payload.is_empty() {
                    return Err(".task.payload: a map takes its payloads from `payloads`".into());
                }
                let items =
                    self.required::<Vec<Value>>("payloads")?.into_iter().map(|Value(payload)| {
                        self.checked(
                            "payloads",
                            &name,
                            ChildCall::new(spec.clone(), kind.clone(), payload),
                        )
                    });
                Call::Map { tasks: items.collect::<Result<_, _>>()?, name }
            }
            _ => {
                let events: Vec<Box<str>> = self.optional("events")?.unwrap_or_default();
                let tasks: BTreeMap<Box<str>, Box<RawValue>> =
                    self.optional("tasks")?.unwrap_or_default();
                let mut candidates = Vec::from_iter(events.into_iter().map(|key| (key, None)));
                for (key, task) in tasks {
                    let task = self.child(&format!("tasks.{key}"), &name, &task)?;
                    candidates.push((key, Some(compared(task))));
                }
                Call::First { name, candidates, timeout_ms: self.duration("timeout")? }
            }
        };
        match self.unread.keys().next() {
            Some(field) => Err(format!(".{field:.100}: is not a field of `{kind}`")),
            None => Ok(ListedCall { name: listed_name, call, input, step_end, retries }),
        }
    }

    /// A null field is absent.
    fn optional<T: Deserialize<'a>>(&mut self, field: &str) -> Result<Option<T>, String> {
        let Some(text) = self.unread.remove(field) else { return Ok(None) };
        json::read(text.get().as_bytes()).map_err(|error| invalid(field, &error))
    }

    fn required<T: Deserialize<'a>>(&mut self, field: &str) -> Result<T, String> {
        self.optional(field)?.ok_or_else(|| format!(".{field}: is required"))
    }

    fn duration(&mut self, field: &str) -> Result<Option<u64>, String> {
        let parsed = self.optional::<String>(field)?.map(|text| parse_duration_ms(field, &text));
        parsed.transpose().map_err(|error| format!(".{error}"))
    }

    /// The input of a step, for which null is a value.
    fn input(&mut self, name: &str, any_input: bool) -> Result<StepInput, String> {
        match self.unread.remove("input") {
            _ if any_input => Ok(StepInput::ANY),
            Some(input) => {
                let input = Bytes::from(self.mask.unnoted(input.get().into()));
                // Sorting the keys rounds long numbers, so their digits are hashed as well.
                let numbers = input.split(|byte| !byte.is_ascii_digit() && *byte != b'.');
                let mut parts = Vec::from_iter(numbers.filter(|it| it.len() > EXACT_DIGITS_MAX));
                parts.sort_unstable();
                let sorted = canonical(&input);
                parts.push(&sorted);
                Ok(StepInput::new(Fingerprint::of_parts(parts), Fingerprint::NONE))
            }
            None => Err(format!(
                r#".input: is required; list all data that the step uses, or null, as in {{"step":"{name:.100}","input":{{"id":7}}}}"#
            )),
        }
    }

    fn retries(&mut self) -> Result<Option<StepRetries>, String> {
        match (self.optional::<u32>("retries")?, self.duration("retry_delay")?) {
            (None, Some(_)) => Err(".retry_delay: needs `retries`".into()),
            (retries, delay_ms) => {
                let delay_ms = delay_ms.unwrap_or(StepRetries::DEFAULT_DELAY_MS);
                Ok(retries.map(|retries| StepRetries { retries, delay_ms }))
            }
        }
    }

    fn task(&mut self, name: &str) -> Result<ChildCall, String> {
        let task: Box<RawValue> = self.required("task")?;
        self.child("task", name, &task)
    }

    /// Reads a task as the HTTP API does. The node validates it.
    fn child(&self, field: &str, name: &str, task: &RawValue) -> Result<ChildCall, String> {
        let mut spec =
            json::read_task(task.get().as_bytes()).map_err(|error| invalid(field, &error))?;
        let payload = std::mem::take(&mut spec.payload);
        self.checked(
            field,
            name,
            ChildCall::new(spec.encode_to_vec().into(), spec.r#type.into(), payload),
        )
    }

    fn checked(&self, field: &str, name: &str, task: ChildCall) -> Result<ChildCall, String> {
        without_secrets(name, task, self.mask)
            .map_err(|error| format!(".{field}: {}", error.message))
    }
}

/// Sorts the keys of a JSON payload, because a service may write them in any order.
fn canonical(payload: &Bytes) -> Bytes {
    let Ok(mut value) = serde_json::from_slice::<serde_json::Value>(payload) else {
        return payload.clone();
    };
    value.sort_all_objects();
    value.to_string().into()
}

/// Puts an error from reading the value of `field` below that field's path.
fn invalid(field: &str, error: &ApiError) -> String {
    let Some(wrong) = error.0.errors.first() else {
        return format!(".{field}: {}", error.0.detail);
    };
    let below = if wrong.field == "body" { String::new() } else { format!(".{}", wrong.field) };
    let separator = if wrong.hint.is_empty() { "" } else { "; " };
    format!(".{field}{below}: {}{separator}{}", wrong.detail, wrong.hint)
}
