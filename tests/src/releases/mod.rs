//! Upgrades from earlier releases, on real processes.
//!
//! [`fixture`] makes a release's own binary write data, and [`verify`] opens that data with the
//! current binary. CI verifies the archives in `tests/releases`. `cargo xtask compat` verifies
//! newly written data and also runs the upgrades of [`live`].

mod clock;
mod deployment;
pub mod fixture;
mod level_3;
mod level_4;
pub mod live;
mod load;
pub mod sessions;
pub mod verify;

use dtask_core::member::{LEVEL_1, LEVEL_2, LEVEL_3, LEVEL_4};

pub use deployment::Layout;

/// The first release. It wrote log format 1 and had no backups.
pub const A33E213: &str = "a33e213";
/// The second release. It wrote log format 2 at feature level 1.
pub const E756E8D6: &str = "e756e8d6";
/// Release 0.2.0. It supports the feature levels 1 and 2.
pub const DC315614: &str = "dc315614";
/// Release 0.3.0. It supports the feature levels 1 to 3.
pub const V0_3_0: &str = "807a88ed";
/// Release 0.4.0. It supports the feature levels 1 to 4.
pub const V0_4_0: &str = "e147067b";
/// The releases whose data must open, oldest first.
pub const RELEASES: [&str; 5] = [A33E213, E756E8D6, DC315614, V0_3_0, V0_4_0];
/// The only release from which a cluster upgrades node by node, and whose API is kept.
pub const PREVIOUS: &str = V0_4_0;
/// Release 0.4.0 with `--max-level 3`. It stands in for a release, and has only a cluster's archive.
pub const V0_4_0_HELD: &str = "e147067b-level-3";
/// The clusters below the level floor, which upgrade only after all their nodes have stopped.
pub const BELOW_FLOOR: [&str; 5] = [A33E213, E756E8D6, DC315614, V0_3_0, V0_4_0_HELD];

/// The highest feature level of a release, or 0 for the one that had no levels.
fn level_of(release: &str) -> u32 {
    match release {
        A33E213 => 0,
        E756E8D6 => LEVEL_1,
        DC315614 => LEVEL_2,
        V0_3_0 | V0_4_0_HELD => LEVEL_3,
        V0_4_0 => LEVEL_4,
        _ => panic!("`{release}` is not one of the releases {RELEASES:?}"),
    }
}
