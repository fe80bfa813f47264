//! Reads the environment variables that the SDK shares with the `dtask` binary.

use std::time::Duration;

use dtask_core::spec::text::parse_duration_ms;

use crate::Error;

pub(crate) fn text(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

pub(crate) fn list(name: &str) -> Vec<String> {
    text(name).iter().flat_map(|text| text.split(',')).map(|word| word.trim().to_owned()).collect()
}

pub(crate) fn number(name: &str) -> Result<Option<u32>, Error> {
    let number = text(name).map(|text| text.parse()).transpose();
    number.map_err(|error| Error::setup(format!("{name} must be a whole number: {error}")))
}

pub(crate) fn duration(name: &str) -> Result<Option<Duration>, Error> {
    let ms = text(name).map(|text| parse_duration_ms(name, &text)).transpose();
    Ok(ms.map_err(Error::field)?.map(Duration::from_millis))
}
