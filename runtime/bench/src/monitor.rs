//! Watches the leader from its own thread, to follow elections and to bound the heartbeat gap.
//!
//! A status request is answered by the event loop that also sends Raft heartbeats. A heartbeat
//! leaves in the first turn after it is due, so it is late by no more than the time between two
//! responses. The bound needs nothing from the node, and is therefore comparable between releases.
//! It also includes the delay of an I/O thread, so the leader's own histogram replaces it if that
//! gives a tighter bound.

mod gap_metric;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use dtask_core::limits;
use tokio::sync::watch;

use self::gap_metric::GapHistogram;
use crate::leader::LeaderConnection;
use crate::side_runtime::SideRuntime;

/// The pause between two status requests. A shorter one would add to the leader's CPU time.
const PROBE_PAUSE: Duration = Duration::from_millis(20);
/// How long the leader may take to return its metrics.
const SCRAPE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct LeaderMonitor {
    runtime: SideRuntime,
    /// Not connected. Each scrape uses a copy.
    scraper: LeaderConnection,
    /// The histogram at the start of the period.
    gaps: Mutex<Option<GapHistogram>>,
    address: watch::Receiver<String>,
    period: Arc<Mutex<Period>>,
}

/// What the monitor saw during one phase of the benchmark.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaderObservations {
    /// The longest time in which no leader responded.
    longest_silence: Duration,
    /// The bound on the heartbeat gap from the leader's own histogram.
    measured_gap: Option<Duration>,
    /// How often the leader's term changed.
    pub(super) changes: u32,
}

#[derive(Debug)]
struct Period {
    observations: LeaderObservations,
    /// The latest response, or the start of the period.
    heard_at: Instant,
    term: u64,
}

impl LeaderMonitor {
    /// Starts watching. `address` and `term` are those of the current leader.
    pub(super) fn start(mut leader: LeaderConnection, address: String, term: u64) -> Result<Self> {
        let runtime = SideRuntime::start("monitor")?;
        let (publisher, address) = watch::channel(address);
        let observations = LeaderObservations::default();
        let period = Arc::new(Mutex::new(Period { observations, heard_at: Instant::now(), term }));
        let (shared, scraper) = (period.clone(), leader.disconnected());
        runtime.spawn(async move {
            loop {
                // If the cluster stays without a leader, the load fails and reports the cause.
                if let Ok((address, _, view)) = leader.confirm().await {
                    lock(&shared).on_response(Instant::now(), view.term);
                    publisher.send_replace(address);
                }
                tokio::time::sleep(PROBE_PAUSE).await;
            }
        });
        Ok(Self { runtime, scraper, gaps: Mutex::default(), address, period })
    }

    /// The `host:port` of the latest known leader.
    pub(super) fn leader_address(&self) -> watch::Receiver<String> {
        self.address.clone()
    }

    /// Returns the observations since the previous call, and starts a new period. It blocks while
    /// the leader's metrics are read, so call it only between phases.
    pub(super) fn take(&self) -> LeaderObservations {
        let observations = lock(&self.period).take(Instant::now());
        let ((result, scraped), leader) = (std::sync::mpsc::channel(), self.scraper.disconnected());
        self.runtime.spawn(async move {
            let gaps = tokio::time::timeout(SCRAPE_MAX, GapHistogram::read(leader)).await;
            drop(result.send(gaps.ok().flatten()));
        });
        let mut gaps = self.gaps.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = std::mem::replace(&mut *gaps, scraped.recv().ok().flatten());
        let measured_gap =
            gaps.as_ref().zip(earlier).and_then(|(now, then)| now.longest_since(&then));
        LeaderObservations { measured_gap, ..observations }
    }
}

impl LeaderObservations {
    /// An upper bound on the time between two heartbeats of the leader.
    pub(super) fn heartbeat_gap_ms(self) -> f64 {
        let interval = limits::TICK * limits::HEARTBEAT_TICKS as u32;
        let estimate = interval + self.longest_silence;
        self.measured_gap.map_or(estimate, |gap| gap.min(estimate)).as_micros() as f64 / 1_000.0
    }
}

impl Period {
    fn on_response(&mut self, now: Instant, term: u64) {
        self.end_silence(now);
        if std::mem::replace(&mut self.term, term) != term {
            self.observations.changes += 1;
        }
    }

    fn take(&mut self, now: Instant) -> LeaderObservations {
        self.end_silence(now);
        std::mem::take(&mut self.observations)
    }

    fn end_silence(&mut self, now: Instant) {
        let silence = now - std::mem::replace(&mut self.heard_at, now);
        self.observations.longest_silence = self.observations.longest_silence.max(silence);
    }
}

fn lock(period: &Mutex<Period>) -> MutexGuard<'_, Period> {
    period.lock().unwrap_or_else(PoisonError::into_inner)
}
