//! The variables that `dtask` itself reads.

use std::time::Duration;

use dtask_client::credentials::access::Access;
use dtask_client::credentials::identity::{self, Identity};
use dtask_core::spec::text::parse_duration_ms;

use crate::Error;

/// Where `dtask dev` listens.
const LOCAL: &str = "127.0.0.1:7100";

/// The nodes to ask: those that are given, else those of `DTASK_SERVER`, else those of the access
/// file. This process shows that file's token from here on.
pub(crate) fn enter(given: Vec<String>) -> Result<Vec<String>, Error> {
    identity::enter(&text("DTASK_NAMESPACE").unwrap_or_default()).map_err(Error::field)?;
    let mut known = Vec::new();
    if let Some(path) = text("DTASK_ACCESS") {
        let wrong = |why| Error::setup(format!("DTASK_ACCESS: {why}"));
        let access = Access::read(path.as_ref()).map_err(wrong)?;
        Identity::of_access(&access).map_err(wrong)?.show();
        known = access.servers;
    }
    let named = [given, list("DTASK_SERVER"), known].into_iter().find(|list| !list.is_empty());
    Ok(named.unwrap_or_else(|| vec![LOCAL.to_owned()]))
}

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
