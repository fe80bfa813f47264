//! Upgrades from earlier releases, on real processes.
//!
//! [`fixture`] makes a release's own binary write data, and [`verify`] opens that data with the
//! current binary. CI verifies the archives in `tests/releases`. `cargo xtask compat` verifies
//! newly written data and also runs the upgrades of [`live`].

mod deployment;
pub mod fixture;
pub mod live;
mod load;
pub mod verify;

pub use deployment::Layout;

/// The first release. It wrote log format 1 and had no backups.
pub const A33E213: &str = "a33e213";
/// The second release. It wrote log format 2 at feature level 1.
pub const E756E8D6: &str = "e756e8d6";
/// Release 0.2.0. It supports the feature levels 1 and 2.
pub const DC315614: &str = "dc315614";
/// All earlier releases, oldest first.
pub const RELEASES: [&str; 3] = [A33E213, E756E8D6, DC315614];
