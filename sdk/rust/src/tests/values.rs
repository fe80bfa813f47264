//! A payload, a result or a checkpoint arrives equal, or is refused.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::mpsc;

use serde::Serialize;
use serde_json::{Value, json};

use super::NEW_YEAR;
use crate::testing::Scheduler;
use crate::{Error, Task, Worker, json};

#[derive(Serialize)]
enum Shape {
    Newtype(f64),
    Tuple(u8, f32),
    Struct { sides: Vec<Option<f64>> },
}

#[test]
fn only_a_set_with_the_default_hasher_is_sorted() -> serde_json::Result<()> {
    let items = || ('a'..='z').map(|letter| (letter, "x"));
    let random = HashSet::<_>::from_iter(items());
    assert_eq!(json::to_vec(&[random])?, serde_json::to_vec(&[Vec::from_iter(items())])?);
    let fixed = HashSet::<_, BuildHasherDefault<DefaultHasher>>::from_iter(items());
    assert_eq!(json::to_vec(&fixed)?, serde_json::to_vec(&fixed)?);
    Ok(())
}

#[test]
fn every_finite_float_is_read_exactly() {
    // Multiples of an odd constant spread evenly over all bit patterns.
    for bits in (0..20_000_u64).map(|index| index.wrapping_mul(0x9E37_79B9_7F4A_7C15)) {
        let floats = (f64::from_bits(bits), f32::from_bits((bits >> 16) as u32));
        match json::to_vec(&floats) {
            Ok(text) => assert_eq!(json::read::<(f64, f32)>(&text).ok(), Some(floats)),
            Err(_) => assert!(!floats.0.is_finite() || !floats.1.is_finite()),
        }
    }
}

#[test]
fn float_that_is_not_finite_is_refused_with_its_path() {
    let shapes = |number: f64| {
        let sides = vec![None, Some(number)];
        [Shape::Newtype(number), Shape::Tuple(1, number as f32), Shape::Struct { sides }]
    };
    for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        for shape in shapes(number) {
            let error = json::to_vec(&BTreeMap::from([("logo", shape)])).expect_err("not JSON");
            let error = error.to_string();
            assert!(error.starts_with("logo") && error.contains(&number.to_string()), "{error}");
        }
    }
    let raw = serde_json::value::to_raw_value(&[1]).ok();
    let others = (shapes(0.1), u128::MAX, 'é', (), BTreeMap::from([(1, true)]), raw);
    assert_eq!(json::to_vec(&others).ok(), serde_json::to_vec(&others).ok());
}

#[test]
fn nesting_is_refused_exactly_where_it_could_not_be_read() {
    let mut value = Value::Null;
    for depth in 0..130 {
        value = if depth % 2 == 0 { json!([value]) } else { json!({"a": value}) };
        let is_readable = json::read::<Value>(value.to_string().as_bytes()).is_ok();
        assert_eq!(json::to_vec(&value).is_ok(), is_readable, "at depth {depth}");
    }
}

#[tokio::test]
async fn value_that_is_not_json_fails_once_without_a_retry() -> Result<(), Error> {
    const INVERT: Task<f64, f64> = Task::new("invert");
    const SAVE: Task<()> = Task::new("save");
    let (tell, ran) = mpsc::channel();
    let worker = Worker::new()
        .handle(INVERT, async |number, _| Ok(1.0 / number))
        .handle(SAVE, async |(), context| context.save(&[f32::NAN]).await)
        .middleware(move |_, next| {
            tell.send(()).expect("the test listens");
            next.run()
        });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let client = kit.client();
    let refused = client.submit(INVERT.with(f64::NAN)).await.expect_err("NaN");
    assert_eq!(refused.reason(), "JSON_INVALID");
    let result = client.submit(INVERT.with(0.0)).await?.result().await.expect_err("infinity");
    assert!(result.to_string().contains("the result: JSON cannot represent inf"), "{result}");
    let saved = client.submit(SAVE.with(())).await?.result().await.expect_err("NaN");
    assert!(saved.to_string().contains("[0]: JSON cannot represent NaN"), "{saved}");
    assert_eq!(ran.try_iter().count(), 2);
    Ok(())
}
