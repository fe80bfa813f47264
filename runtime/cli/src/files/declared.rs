//! Reads one task of a file. A file takes the fields of the HTTP API, and also `paused`.

use std::fmt;

use dtask_proto::v1;
use dtask_runtime::api::{Fault, json};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

/// A task as a file declares it.
#[derive(Clone, Debug)]
pub(crate) struct Declared {
    /// The fields that the API takes.
    pub spec: v1::TaskSpec,
    /// Whether the task must be paused. `None` leaves the pause as it is.
    pub paused: Option<bool>,
}

impl Declared {
    /// Reads a task from its JSON form.
    ///
    /// # Errors
    /// An unknown field or a value of the wrong kind.
    pub(super) fn read(task: &RawValue) -> Result<Self, Fault> {
        let Ok(mut members) = serde_json::from_str::<Members>(task.get()) else {
            // The API's reader explains what is wrong with a task that is not an object.
            return Ok(Self { spec: json::read_task(task.get().as_bytes())?, paused: None });
        };
        let paused = members.take_paused()?;
        let body = serde_json::to_vec(&members)
            .map_err(|error| Fault::internal(format!("cannot encode the task: {error}")))?;
        Ok(Self { spec: json::read_task(&body)?, paused })
    }
}

/// The members of a JSON object. Duplicates are kept so that the API's reader refuses them, and
/// values are kept byte for byte.
struct Members(Vec<(String, Box<RawValue>)>);

impl Members {
    fn take_paused(&mut self) -> Result<Option<bool>, Fault> {
        const OTHER_NAMES: [&str; 5] = ["pause", "suspend", "suspended", "disabled", "enabled"];
        if let Some((name, _)) = self.0.iter().find(|(name, _)| OTHER_NAMES.contains(&&**name)) {
            return Err(Fault::invalid(name, "no such field", "did you mean `paused`?"));
        }
        let given: Vec<_> = self.0.extract_if(.., |(name, _)| name == "paused").collect();
        let hint = "write true or false without quotes, or leave it out to keep the current state";
        match &given[..] {
            [] => Ok(None),
            [(_, value)] => serde_json::from_str(value.get()).map(Some).map_err(|_| {
                Fault::invalid("paused", format!("{:.40} is not true or false", value.get()), hint)
            }),
            _ => Err(Fault::invalid("paused", "it is given twice", "keep one")),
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
