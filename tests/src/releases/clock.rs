//! Sets the wall clock of the processes that write an archive. Tests read it with the real clock.

use anyhow::Result;
use jiff::Timestamp;

use super::deployment::Deployment;
use crate::shim::{Shim, ShimControl};

/// A running wall clock that several processes share.
pub(super) struct Clock {
    control: ShimControl,
    _folder: tempfile::TempDir,
}

impl Clock {
    /// Starts a clock at `time` for the processes that `site` starts from now on.
    pub(super) fn install(site: &mut Deployment, time: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let path = folder.path();
        let control = Shim::build(path)?.faults(path.join("control"), path.to_owned())?;
        site.environment = control.environment();
        let clock = Self { control, _folder: folder };
        clock.set(time)?;
        Ok(clock)
    }

    pub(super) fn set(&self, time: &str) -> Result<()> {
        self.control.shift_clock(seconds_until(time)?)
    }
}

/// How far `time` is ahead of the real clock.
pub(super) fn seconds_until(time: &str) -> Result<i64> {
    Ok(time.parse::<Timestamp>()?.as_second() - unix_seconds()?)
}

/// Reads the real clock.
pub(super) fn unix_seconds() -> Result<i64> {
    Ok(i64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_secs())?)
}
