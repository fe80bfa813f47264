//! How long failures count, and how many of them are reported. The counts by type (`failures`) and
//! by error group (`causes`) share these numbers.

use core::time::Duration;

/// Results are counted in buckets of 10 minutes, so a failure counts for 50 to 60 minutes.
pub(super) const BUCKET: Duration = Duration::from_secs(600);
pub(super) const BUCKETS: usize = 6;
pub(super) const WINDOW: Duration = BUCKET.saturating_mul(BUCKETS as u32);
/// Fewer failed attempts than this are never reported.
pub(super) const ATTEMPTS_MIN: u64 = 3;
/// Failures are reported when at least 1 in this many runs fails.
pub(super) const RATIO: u64 = 20;
/// This many failures with no success after them are reported whatever the ratio is.
pub(super) const STREAK: u64 = 10;
