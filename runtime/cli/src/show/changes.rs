//! The settings that differ between two versions of a task.

use std::borrow::Cow;

use dtask_proto::fields::{Role, named};
use dtask_proto::v1;
use serde::Serialize;

use super::out::key_values;
use super::tables::settings;

/// A setting that an update changes.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct FieldChange {
    /// The setting's label, as `dtask task get` shows it.
    pub what: Cow<'static, str>,
    pub before: String,
    pub after: String,
}

pub(crate) fn changes(before: &v1::Task, after: &v1::Task) -> Vec<FieldChange> {
    let describe = |text: Option<String>| text.unwrap_or_else(|| "none".to_owned());
    let both = settings(before).into_iter().zip(settings(after));
    let is_context = |what: &str| named(what).is_some_and(|field| field.role == Role::Context);
    both.filter(|((what, _), _)| !is_context(&what.replace(' ', "_")))
        .filter(|(before, after)| before != after)
        .map(|((what, before), (_, after))| FieldChange {
            what,
            before: describe(before),
            after: describe(after),
        })
        .collect()
}

/// Formats changes, as in `schedule  at 02:30 (Europe/Paris) → at 04:00 (Europe/Paris)`.
pub(crate) fn changed(changes: &[FieldChange]) -> String {
    if changes.is_empty() {
        return "no changes: the task already has these values".to_owned();
    }
    let describe = |change: &FieldChange| {
        let has_default = ["notify", "retain"].contains(&&*change.what);
        let [before, after] = [&change.before, &change.after]
            .map(|value| if has_default && value == "none" { "cluster default" } else { value });
        format!("{before} → {after}")
    };
    key_values(changes.iter().map(|change| (&change.what, Some(describe(change)))))
}
