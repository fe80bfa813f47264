//! Fuzzes the parsing of HTTP bodies, queries and idempotency keys. An input must become a message
//! that survives a JSON round trip, or an error that names the field.

use axum::extract::RawQuery;
use axum::http::{HeaderMap, HeaderValue};
use dtask_client::api::json;
use dtask_core::limits;
use dtask_core::spec::NewTask;
use dtask_core::spec::draft::check_id;
use dtask_proto::v1;
use dtask_server::http::input;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::meter;
use crate::requests::{check_applies, refused, submit};

/// The memory allowed per input byte: `{},` is a task of a batch, and about 500 bytes as a message.
const FACTOR: usize = 2_000;

/// The first byte selects the type of the rest.
pub(crate) fn run(data: &[u8]) {
    let Some((&kind, body)) = data.split_first() else { return };
    let taken = meter::bounded(data.len(), FACTOR, || read(kind, body));
    taken.iter().for_each(check_applies);
}

/// Parses and converts the input, and returns the accepted tasks.
fn read(kind: u8, body: &[u8]) -> Vec<NewTask> {
    match kind % 8 {
        0 | 1 => {
            return round_trip::<v1::TaskSpec>(body).and_then(submit).into_iter().collect();
        }
        2 => {
            let request = round_trip::<v1::SubmitTasksRequest>(body).unwrap_or_default();
            return request.tasks.into_iter().filter_map(submit).collect();
        }
        3 => {
            round_trip::<v1::ListTasksRequest>(body);
        }
        4 => query::<v1::ListTasksRequest>(body),
        5 => query::<v1::ListExecutionsRequest>(body),
        6 => query::<v1::WaitTaskRequest>(body),
        _ => key(body),
    }
    Vec::new()
}

fn round_trip<T>(body: &[u8]) -> Option<T>
where
    T: DeserializeOwned + Serialize + PartialEq + std::fmt::Debug,
{
    match json::read::<T>(body) {
        Ok(message) => {
            assert_round_trip(&message);
            Some(message)
        }
        Err(fault) => {
            let problem = json::problem(&fault, "r");
            assert_eq!(problem["status"], fault.http_status());
            refused(fault);
            None
        }
    }
}

/// Checks the round trip. A value that cannot be written, such as an unknown enum number, must have
/// been refused.
fn assert_round_trip<T>(message: &T)
where
    T: DeserializeOwned + Serialize + PartialEq + std::fmt::Debug,
{
    let written = serde_json::to_vec(message).expect("a parsed value serializes");
    assert_eq!(json::read::<T>(&written).as_ref(), Ok(message));
}

fn query<T>(text: &[u8])
where
    T: DeserializeOwned + Serialize + PartialEq + std::fmt::Debug,
{
    let Ok(text) = std::str::from_utf8(text) else { return };
    let pairs = RawQuery(Some(text.to_owned()));
    match input::query::<T>(&pairs, &[]) {
        Ok(message) => assert_round_trip(&message),
        Err(fault) => refused(fault),
    }
}

/// Checks that an `Idempotency-Key` gives a valid id or an error, and that two keys never give one
/// id.
fn key(bytes: &[u8]) {
    let half = bytes.len() / 2;
    let ids = [&bytes[..half], &bytes[half..]].map(|key| {
        let value = HeaderValue::from_bytes(key).ok()?;
        let mut headers = HeaderMap::new();
        headers.insert("idempotency-key", value);
        match input::idempotency_id(&headers, limits::NAME_CHARS_MAX) {
            Ok(id) => {
                let id = id.expect("there is a key");
                assert_eq!(check_id("id", &id), Ok(()));
                Some(id)
            }
            Err(fault) => {
                refused(fault);
                None
            }
        }
    });
    if let [Some(a), Some(b)] = ids
        && bytes[..half] != bytes[half..]
    {
        assert_ne!(a, b, "two keys are one id");
    }
}
