//! The text of `--version`.

use dtask_core::member::FeatureLevels;
use dtask_core::spec::zone;

/// Everything that `--version` prints after the program's name.
pub(crate) fn text() -> String {
    let FeatureLevels { min, max } = FeatureLevels::SUPPORTED;
    format!(
        "{}\ncommit: {}\nfeature levels: {min} to {max}\ntzdata: {}",
        env!("CARGO_PKG_VERSION"),
        env!("DTASK_COMMIT"),
        zone::tzdata_version(),
    )
}
