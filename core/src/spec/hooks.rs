//! Hooks: the tasks that the cluster creates when a run finishes (P17.13). Level 3.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use super::error::FieldError;
use super::names::check_name;
use crate::cursor::{Cursor, DecodeError, Put};

/// The built-in types. Each needs a payload of its own form, so none can read an outcome.
const BUILT_IN_KINDS: [&str; 3] = ["exec", "http", "steps"];

/// The types and the queue of a task's hooks.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hooks {
    /// The type of the hook that follows every run.
    pub on_finish: Option<Box<str>>,
    /// The type of the hook that follows a failed run.
    pub on_failure: Option<Box<str>>,
    /// The qualified name of the hooks' queue. `None` means the task's queue.
    pub queue: Option<Box<str>>,
}

/// Unvalidated [`Hooks`]. An empty text is not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HooksDraft<'a> {
    pub on_finish: &'a str,
    pub on_failure: &'a str,
    pub queue: &'a str,
}

impl Hooks {
    pub const NONE: Self = Self { on_finish: None, on_failure: None, queue: None };

    /// The field name and the type of each hook.
    pub fn kinds(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let all = [("on_finish", &self.on_finish), ("on_failure", &self.on_failure)];
        all.into_iter().filter_map(|(field, kind)| Some((field, kind.as_deref()?)))
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        for text in [&self.on_finish, &self.on_failure, &self.queue] {
            out.put_option(text.as_deref(), Vec::put_text);
        }
    }

    pub(super) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let mut text = || from.option(|from| from.text().map(Box::from));
        Ok(Self { on_finish: text()?, on_failure: text()?, queue: text()? })
    }
}

impl HooksDraft<'_> {
    /// Validates the hooks. `has_retries` says that the task sets `hook_retries`.
    pub(super) fn check(self, has_retries: bool, errors: &mut Vec<FieldError>) -> Hooks {
        let mut name = |field, text: &str| {
            errors.extend(check_name(field, text).err());
            (!text.is_empty()).then(|| Box::from(text))
        };
        let hooks = Hooks {
            on_finish: name("on_finish", self.on_finish),
            on_failure: name("on_failure", self.on_failure),
            queue: name("hook_queue", self.queue),
        };
        for (field, kind) in hooks.kinds().filter(|(_, kind)| BUILT_IN_KINDS.contains(kind)) {
            let detail = format!("the built-in type {kind} cannot be a hook");
            let hint = "use a type that a worker registers, for example with --handler; to call a \
                        URL, use `notify`";
            errors.push(FieldError::invalid(field, detail, hint));
        }
        for (field, is_set) in
            [("hook_queue", hooks.queue.is_some()), ("hook_retries", has_retries)]
        {
            if is_set && hooks.kinds().next().is_none() {
                let hint = "set on_finish or on_failure, or remove this field";
                errors.push(FieldError::invalid(field, "has no effect without a hook", hint));
            }
        }
        hooks
    }
}
