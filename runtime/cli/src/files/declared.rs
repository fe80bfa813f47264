//! Reads one task of a file. A file takes the fields of the HTTP API, and also `paused` and times
//! that are local to `timezone`. Files are often generated from templates, where an unset variable
//! leaves a field without a value; such a field does not silently take its default.

use std::collections::BTreeSet;
use std::fmt;

use dtask_client::api::{ApiError, json};
use dtask_core::spec::text::{parse_end_time, parse_time};
use dtask_proto::fields::{self, Kind};
use dtask_proto::json::moment;
use dtask_proto::v1;
use dtask_server::convert::edit::spec_of;
use dtask_server::convert::spec::invalid_fields;
use serde::de::{Deserialize, DeserializeOwned, Deserializer, MapAccess, Visitor};
use serde::{Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

/// A task as a file declares it.
#[derive(Clone, Debug)]
pub(crate) struct Declared {
    /// The fields that the API takes.
    pub spec: v1::TaskSpec,
    /// Whether the task must be paused. `None` leaves the pause as it is.
    pub paused: Option<bool>,
}

impl Declared {
    /// Reads a task from its JSON form. `blank` holds the [`blank_keys`] of its file.
    pub(super) fn read(task: &RawValue, blank: &BTreeSet<&str>) -> Result<Self, ApiError> {
        let Ok(mut members) = serde_json::from_str::<Members>(task.get()) else {
            // The API's reader explains what is wrong with a task that is not an object.
            let spec = json::read_task(task.get().as_bytes())?;
            return Ok(Self { spec, paused: None });
        };
        // `task get` and `replay --task` print a task with its state, of which only the pause counts.
        if members.parsed::<u64>("incarnation").is_some() {
            let shown: v1::Task = json::read(task.get().as_bytes())?;
            let paused = shown.paused.is_some().then_some(true);
            return Ok(Self { spec: spec_of(&shown)?, paused });
        }
        let paused = members.take_paused()?;
        members.resolve_local_times()?;
        let spec = json::read_task(&serde_json::to_vec(&members).map_err(unencodable)?)?;
        members.refuse_blanks("", blank)?;
        let steps: Vec<Members> = members.parsed("steps").unwrap_or_default();
        for (index, step) in steps.iter().enumerate() {
            step.refuse_blanks(&format!("steps[{index}]."), blank)?;
        }
        if spec.at.is_none()
            && spec.every.is_none()
            && spec.cron_expr.is_empty()
            && let Some(field) = members.nulls().find(|name| ["at", "every"].contains(name))
        {
            let detail = "the field has no value, so the task would run immediately";
            return Err(ApiError::invalid(field, detail, NO_VALUE_HINT));
        }
        Ok(Self { spec, paused })
    }
}

/// The API takes an empty text in these fields of a task or a step for an absent one, which changes
/// where or how often the task runs.
const NEVER_EMPTY: [&str; 4] = ["id", "queue", "key", "unique"];

const NO_VALUE_HINT: &str = "give it a value, or remove the field to use its default";

/// The names of task fields that have no value somewhere in a text, as in `every:`. The YAML parser
/// reports a missing value and an explicit `null` alike; this tells them apart.
pub(super) fn blank_keys(text: &str) -> BTreeSet<&str> {
    let is_content = |line: &&str| !matches!(line.trim_start().bytes().next(), None | Some(b'#'));
    let lines = text.lines().filter(is_content);
    let following = lines.clone().skip(1).chain([""]);
    let keys = lines.zip(following).filter_map(|(line, next)| {
        let entry = line.trim_start_matches([' ', '-']);
        let (key, rest) = entry.split_once(':')?;
        let rest = rest.trim_start();
        // The value may begin on the next line: indented further, or as a list at the same column.
        let (column, next_column) =
            (line.len() - entry.len(), next.len() - next.trim_start().len());
        let continues =
            next_column > column || next_column == column && next.trim_start().starts_with("- ");
        let is_blank = (rest.is_empty() || rest.starts_with('#')) && !continues;
        is_blank.then(|| key.trim_matches([' ', '"', '\'']))
    });
    keys.filter(|key| fields::named(key).is_some()).collect()
}

fn unencodable(error: serde_json::Error) -> ApiError {
    ApiError::internal(format!("cannot encode the task: {error}"))
}

/// The members of a JSON object. Duplicates are kept so that the API's reader refuses them, and
/// values are kept byte for byte.
struct Members(Vec<(String, Box<RawValue>)>);

impl Members {
    fn parsed<T: DeserializeOwned>(&self, field: &str) -> Option<T> {
        let (_, value) = self.0.iter().find(|(name, _)| name == field)?;
        serde_json::from_str(value.get()).ok()
    }

    fn nulls(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, value)| value.get() == "null").map(|(name, _)| &**name)
    }

    fn refuse_blanks(&self, prefix: &str, blank: &BTreeSet<&str>) -> Result<(), ApiError> {
        for (name, value) in &self.0 {
            let detail = match value.get() {
                "null" if blank.contains(&**name) => "the field has no value",
                "\"\"" if NEVER_EMPTY.contains(&&**name) => "must not be empty",
                _ => continue,
            };
            return Err(ApiError::invalid(&format!("{prefix}{name}"), detail, NO_VALUE_HINT));
        }
        Ok(())
    }

    /// Rewrites each time in UTC, reading one without an offset in the task's `timezone`.
    fn resolve_local_times(&mut self) -> Result<(), ApiError> {
        let zone = self.parsed::<String>("timezone").filter(|zone| !zone.is_empty());
        let mut is_zone_needed = false;
        for (name, value) in &mut self.0 {
            let parse = match &**name {
                "ends_at" => parse_end_time,
                name if fields::named(name).is_some_and(|it| it.kind == Kind::Time) => parse_time,
                _ => continue,
            };
            let Ok(text) = serde_json::from_str::<String>(value.get()) else { continue };
            let time = parse(name, &text, zone.as_deref()).map_err(|it| invalid_fields(&[it]))?;
            *value = to_raw_value(&moment::format(time.as_micros())).map_err(unencodable)?;
            is_zone_needed |= parse(name, &text, None).is_err();
        }
        // An interval has no zone, so it has now served its purpose.
        if is_zone_needed && self.parsed::<String>("every").is_some() {
            self.0.retain(|(name, _)| name != "timezone");
        }
        Ok(())
    }

    fn take_paused(&mut self) -> Result<Option<bool>, ApiError> {
        const OTHER_NAMES: [&str; 5] = ["pause", "suspend", "suspended", "disabled", "enabled"];
        if let Some((name, _)) = self.0.iter().find(|(name, _)| OTHER_NAMES.contains(&&**name)) {
            return Err(ApiError::invalid(name, "unknown field", "did you mean `paused`?"));
        }
        let given: Vec<_> = self.0.extract_if(.., |(name, _)| name == "paused").collect();
        let hint = "write true or false without quotes, or leave it out to keep the current state";
        match &given[..] {
            [] => Ok(None),
            [(_, value)] => serde_json::from_str(value.get()).map(Some).map_err(|_| {
                ApiError::invalid(
                    "paused",
                    format!("{:.40} is not true or false", value.get()),
                    hint,
                )
            }),
            _ => Err(ApiError::invalid("paused", "the field appears twice", "remove one")),
        }
    }
}

impl Serialize for Members {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some(entry) = entries.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}
