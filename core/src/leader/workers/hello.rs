//! Validates the `Hello` with which a worker opens a session.

use alloc::boxed::Box;

use crate::frame::Hello;
use crate::limits;

/// Why the worker must be refused permanently, or `None` if its `Hello` is within the limits.
pub(super) fn refusal_reason(hello: &Hello) -> Option<Box<str>> {
    let name_chars = hello.name.chars().count();
    if name_chars == 0 || name_chars > limits::NAME_CHARS_MAX {
        return Some(
            alloc::format!(
                "name: has {name_chars} characters, but must have 1 to {}",
                limits::NAME_CHARS_MAX
            )
            .into(),
        );
    }
    let (app_chars, most) = (hello.app.chars().count(), limits::NAME_CHARS_MAX);
    if app_chars > most {
        let reason = alloc::format!("app: has {app_chars} characters, but the limit is {most}");
        return Some(reason.into());
    }
    if hello.slots > limits::WORKER_SLOTS_MAX {
        return Some(
            alloc::format!(
                "slots: {} is above the limit of {}",
                hello.slots,
                limits::WORKER_SLOTS_MAX
            )
            .into(),
        );
    }
    let fits = limits::LEASE_TTL_MIN..=limits::LEASE_TTL_MAX;
    if !fits.contains(&hello.lease) {
        let (given, low, high) = (hello.lease, fits.start(), fits.end());
        let reason =
            alloc::format!("lease: {given:?} is outside the allowed range of {low:?} to {high:?}");
        return Some(reason.into());
    }
    // The name becomes part of the ids and labels of a broadcast's steps.
    if hello.name.contains(char::is_control) {
        return Some("name: must not contain control characters".into());
    }
    let named = || hello.kinds.iter().chain(&hello.queues).chain(&hello.labels);
    if let Some(odd) = named().find(|name| name.contains(char::is_control)) {
        return Some(alloc::format!("{odd:?}: must not contain control characters").into());
    }
    let most = limits::WORKER_NAMES_BYTES_MAX;
    let bytes: usize = hello.urls.iter().flat_map(|it| it.prefixes()).map(|it| it.len() + 1).sum();
    if bytes > most {
        let reason = alloc::format!(
            "the allowed URLs and secrets total {bytes} bytes, but the limit is {most}; use \
             fewer, shorter prefixes"
        );
        return Some(reason.into());
    }
    let bytes: usize = named().map(|name| name.len()).sum();
    (bytes > most).then(|| {
        alloc::format!("types, queues and labels total {bytes} bytes, but the limit is {most}")
            .into()
    })
}
