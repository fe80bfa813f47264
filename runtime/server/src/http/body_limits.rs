//! Checks a JSON body against the limits on its tasks, list items and payload nesting, before it
//! is decoded. A task of a few bytes takes more than 1 kB once decoded, and this check keeps none.

use std::fmt;

use dtask_client::api::{ApiError, Reason};
use dtask_core::limits::BATCH_TASKS_MAX;
use dtask_proto::PARTS_MAX;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize as _, Deserializer};
use serde_json::value::RawValue;
use tonic::Code;

use crate::convert::new_payload::{is_too_deep, too_deep};
use crate::convert::spec::invalid_fields;

/// Fails at the first limit that `body` exceeds. Malformed JSON is left for the decoder to report.
pub(super) fn check(body: &[u8]) -> Result<(), ApiError> {
    let (mut scan, mut track) = (Scan::default(), serde_path_to_error::Track::new());
    let mut json = serde_json::Deserializer::from_slice(body);
    let from = serde_path_to_error::Deserializer::new(&mut json, &mut track);
    let _stopped = Value { scan: &mut scan, place: Place::Field }.deserialize(from);
    match scan.exceeded {
        None => Ok(()),
        Some(Limit::Tasks) => {
            let detail = format!(
                "the batch has more than {BATCH_TASKS_MAX} tasks; split it into smaller batches"
            );
            Err(ApiError::new(Code::InvalidArgument, Reason::BatchTooLarge, detail))
        }
        Some(Limit::Items) => Err(ApiError::invalid(
            "body",
            format!("has more than {PARTS_MAX} tasks, steps, tags and other list items in total"),
            "split it into smaller requests",
        )),
        Some(Limit::Depth) => Err(invalid_fields(&[too_deep(&track.path().to_string())])),
    }
}

/// Fails if a body that is a value itself, such as an event's, is nested too deeply.
pub(super) fn check_value(body: &[u8]) -> Result<(), ApiError> {
    if is_too_deep(body) { Err(invalid_fields(&[too_deep("body")])) } else { Ok(()) }
}

#[derive(Clone, Copy)]
enum Limit {
    Tasks,
    Items,
    Depth,
}

#[derive(Default)]
struct Scan {
    /// The list items and map entries so far, outside payloads.
    items: usize,
    exceeded: Option<Limit>,
}

impl Scan {
    /// Records `limit` and stops the parser, unless the body is within it.
    fn require<E: de::Error>(&mut self, is_within: bool, limit: Limit) -> Result<(), E> {
        if is_within {
            return Ok(());
        }
        self.exceeded = Some(limit);
        Err(E::custom("a limit is exceeded"))
    }

    fn count_item<E: de::Error>(&mut self) -> Result<(), E> {
        self.items += 1;
        self.require(self.items <= PARTS_MAX, Limit::Items)
    }
}

/// The position of a value in the body.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Payload,
    Tasks,
    /// The whole body, or any other field. An object here can be a map, so its entries count.
    Field,
    /// An item of a list. An object here is a message, whose fields take no memory of their own.
    Item,
}

/// Scans one value.
struct Value<'a> {
    scan: &'a mut Scan,
    place: Place,
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        if self.place != Place::Payload {
            return from.deserialize_any(self);
        }
        let payload = <&RawValue>::deserialize(from)?;
        self.scan.require(!is_too_deep(payload.get().as_bytes()), Limit::Depth)
    }
}

macro_rules! accept {
    ($($method:ident($($kind:ty)?)),*) => {$(
        fn $method<E: de::Error>(self $(, _: $kind)?) -> Result<(), E> {
            Ok(())
        }
    )*};
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    accept! {
        visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64),
        visit_str(&str)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let (Self { scan, place }, mut length) = (self, 0);
        while list.next_element_seed(Value { scan: &mut *scan, place: Place::Item })?.is_some() {
            length += 1;
            let is_within = place != Place::Tasks || length <= BATCH_TASKS_MAX;
            scan.require::<A::Error>(is_within, Limit::Tasks)?;
            scan.count_item::<A::Error>()?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            let place = match &*key {
                "payload" => Place::Payload,
                "tasks" => Place::Tasks,
                _ => Place::Field,
            };
            map.next_value_seed(Value { scan: &mut *self.scan, place })?;
            if self.place != Place::Item {
                self.scan.count_item::<A::Error>()?;
            }
        }
        Ok(())
    }
}
