//! The text of `--version`.

use dtask_core::member::Levels;
use dtask_core::spec::zone;

/// Everything that `--version` prints after the program's name.
pub(crate) fn text() -> String {
    let Levels { from, to } = Levels::OWN;
    format!(
        "{}\ncommit: {}\nfeature levels: {from} to {to}\ntzdata: {}",
        env!("CARGO_PKG_VERSION"),
        env!("DTASK_COMMIT"),
        zone::tzdata_version(),
    )
}
