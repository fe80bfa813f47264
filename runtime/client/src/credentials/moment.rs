//! Certificates between the cluster's own programs are judged at a fixed moment: no clock parts a cluster,
//! and a machine that was off for a year comes back (P11.2). Whoever has the key could renew one anyway.

use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::time_provider::{DefaultTimeProvider, TimeProvider};

use super::keys::{are_derived, trusted};

/// In 2033, between the first and the last day of such a certificate.
const MOMENT: Duration = Duration::from_secs(2_000_000_000);

/// The clock by which the word of these authorities is judged: an organisation means its dates.
pub fn clock(authorities: &str) -> Result<Arc<dyn TimeProvider>, String> {
    let derived = are_derived(&trusted(authorities)?);
    Ok(if derived { Arc::new(Moment) } else { Arc::new(DefaultTimeProvider) })
}

/// Always says the same.
#[derive(Debug)]
struct Moment;

impl TimeProvider for Moment {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(MOMENT))
    }
}
