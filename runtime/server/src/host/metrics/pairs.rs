//! Attempt counts, durations and waits for each pair of queue and type, with bounded cardinality.
//!
//! Recording a sample of a known pair compares a few strings and increments plain integers. Labels
//! are formatted only during a scrape, from a copy of the table.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dtask_core::spec::AttemptOutcome;
use dtask_core::state::{AttemptEvent, AttemptSample};
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

/// Pairs with series of their own. Each has 40 series, so a node exports about 10,000 at most.
const PAIRS_MAX: usize = 250;
/// A pair that was unused for this long gives its place to a new pair when the table is full. It is
/// far longer than a scrape interval, so its last counts have been scraped.
const IDLE: Duration = Duration::from_secs(3_600);
/// The `queue` and `type` of the series that count all pairs without series of their own.
const OVERFLOW: &str = "__overflow__";
/// Upper bounds of the histogram buckets, in seconds.
const BOUNDS: [f64; 14] =
    [0.01, 0.05, 0.25, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 150.0, 300.0, 900.0, 3_600.0, 14_400.0];

/// Every outcome, at the position that [`position`] gives it.
pub(super) const OUTCOMES: [AttemptOutcome; 6] = [
    AttemptOutcome::Succeeded,
    AttemptOutcome::Failed,
    AttemptOutcome::TimedOut,
    AttemptOutcome::Lost,
    AttemptOutcome::Cancelled,
    AttemptOutcome::Interrupted,
];

const fn position(outcome: AttemptOutcome) -> usize {
    match outcome {
        AttemptOutcome::Succeeded => 0,
        AttemptOutcome::Failed => 1,
        AttemptOutcome::TimedOut => 2,
        AttemptOutcome::Lost => 3,
        AttemptOutcome::Cancelled => 4,
        AttemptOutcome::Interrupted => 5,
    }
}

/// The table of pairs, shared between the event loop and the metrics registry.
#[derive(Clone, Debug, Default)]
pub(super) struct Pairs(Arc<Mutex<Table>>);

impl Pairs {
    pub(super) fn record(&self, now: Instant, samples: &[AttemptSample]) {
        let mut table = self.lock();
        for AttemptSample { profile, event, .. } in samples {
            table.counts(now, (&profile.queue, &profile.kind)).record(*event);
        }
    }

    pub(super) fn metric(&self, column: Column) -> Metric {
        Metric { pairs: self.clone(), column }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Clone, Debug, Default)]
struct Table {
    /// Sorted by queue and type.
    pairs: Vec<Pair>,
    overflow: Counts,
    /// No pair can be idle before this time, so a full table is not searched for each sample.
    full_until: Option<Instant>,
}

#[derive(Clone, Debug)]
struct Pair {
    queue: Arc<str>,
    kind: Arc<str>,
    used: Instant,
    counts: Counts,
}

impl Table {
    /// The counts of a pair, or those of the overflow series if there is no room for it.
    fn counts(&mut self, now: Instant, key: (&str, &str)) -> &mut Counts {
        let index = match self.find(key) {
            Ok(index) => index,
            Err(_) if key == (OVERFLOW, OVERFLOW) || !self.make_room(now) => {
                return &mut self.overflow;
            }
            Err(_) => {
                let (Ok(index) | Err(index)) = self.find(key);
                let (queue, kind) = (key.0.into(), key.1.into());
                self.pairs
                    .insert(index, Pair { queue, kind, used: now, counts: Counts::default() });
                index
            }
        };
        self.pairs[index].used = now;
        &mut self.pairs[index].counts
    }

    fn find(&self, key: (&str, &str)) -> Result<usize, usize> {
        self.pairs.binary_search_by(|pair| (&*pair.queue, &*pair.kind).cmp(&key))
    }

    /// Returns whether another pair fits, after removing the longest idle one if necessary. Its
    /// counts are dropped, because moving them to the overflow series would look like new attempts.
    fn make_room(&mut self, now: Instant) -> bool {
        if self.pairs.len() < PAIRS_MAX {
            return true;
        }
        if self.full_until.is_some_and(|until| now < until) {
            return false;
        }
        let oldest = self.pairs.iter().enumerate().min_by_key(|(_, pair)| pair.used);
        let Some((index, idle_at)) = oldest.map(|(index, pair)| (index, pair.used + IDLE)) else {
            return false;
        };
        self.full_until = Some(idle_at);
        if idle_at <= now {
            self.pairs.remove(index);
        }
        idle_at <= now
    }
}

#[derive(Clone, Debug, Default)]
struct Counts {
    outcomes: [u64; OUTCOMES.len()],
    durations: Buckets,
    waits: Buckets,
}

impl Counts {
    fn record(&mut self, event: AttemptEvent) {
        match event {
            AttemptEvent::Seen => {}
            AttemptEvent::Started { wait } => self.waits.observe(wait),
            AttemptEvent::Finished { outcome, duration } => {
                self.outcomes[position(outcome)] += 1;
                if let Some(duration) = duration {
                    self.durations.observe(duration);
                }
            }
        }
    }
}

/// A histogram without the lock and the allocations of the library's.
#[derive(Clone, Debug, Default)]
struct Buckets {
    sum: f64,
    /// Not cumulative. The last one is `+Inf`.
    counts: [u64; BOUNDS.len() + 1],
}

impl Buckets {
    fn observe(&mut self, value: Duration) {
        let seconds = value.as_secs_f64();
        self.sum += seconds;
        self.counts[BOUNDS.partition_point(|bound| *bound < seconds)] += 1;
    }

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let bounds = BOUNDS.into_iter().chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(self.counts).collect();
        encoder.encode_histogram::<NoLabelSet>(self.sum, self.counts.iter().sum(), &buckets, None)
    }
}

/// Selects one of the metrics of a pair.
#[derive(Clone, Copy, Debug)]
pub(super) enum Column {
    Outcomes,
    Durations,
    Waits,
}

/// One metric of all pairs.
#[derive(Debug)]
pub(super) struct Metric {
    pairs: Pairs,
    column: Column,
}

impl EncodeMetric for Metric {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        // The event loop must not wait for the formatting.
        let table = self.pairs.lock().clone();
        let rows = table.pairs.iter().map(|pair| (&*pair.queue, &*pair.kind, &pair.counts));
        for (queue, kind, counts) in rows.chain([(OVERFLOW, OVERFLOW, &table.overflow)]) {
            let labels = [("queue", queue), ("type", kind)];
            match self.column {
                Column::Durations => counts.durations.encode(encoder.encode_family(&labels)?)?,
                Column::Waits => counts.waits.encode(encoder.encode_family(&labels)?)?,
                Column::Outcomes => {
                    for (outcome, count) in OUTCOMES.into_iter().zip(counts.outcomes) {
                        let labels = [labels[0], labels[1], ("outcome", outcome.name())];
                        let mut series = encoder.encode_family(&labels)?;
                        series.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        match self.column {
            Column::Outcomes => MetricType::Counter,
            Column::Durations | Column::Waits => MetricType::Histogram,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: AttemptEvent =
        AttemptEvent::Finished { outcome: AttemptOutcome::Failed, duration: None };

    fn failures(counts: &Counts) -> u64 {
        counts.outcomes[position(AttemptOutcome::Failed)]
    }

    fn full_table(now: Instant) -> Table {
        let mut table = Table::default();
        for n in 0..PAIRS_MAX {
            table.counts(now, ("q", &n.to_string())).record(FAILED);
        }
        table
    }

    #[test]
    fn pairs_beyond_the_limit_are_counted_in_the_overflow_series() {
        let now = Instant::now();
        let mut table = full_table(now);
        for kind in ["new", "newer", "7"] {
            table.counts(now + IDLE / 2, ("q", kind)).record(FAILED);
        }
        assert_eq!((table.pairs.len(), failures(&table.overflow)), (PAIRS_MAX, 2));
        assert_eq!(failures(table.counts(now, ("q", "7"))), 2);
    }

    #[test]
    fn only_an_idle_pair_gives_its_place_to_a_new_one() {
        let start = Instant::now();
        let mut table = full_table(start);
        table.counts(start, ("a", "early")).record(FAILED);
        for n in (0..PAIRS_MAX).filter(|n| *n != 7) {
            table.counts(start + IDLE / 2, ("q", &n.to_string())).record(AttemptEvent::Seen);
        }
        table.counts(start + IDLE, ("z", "first")).record(FAILED);
        table.counts(start + IDLE, ("z", "second")).record(FAILED);
        assert!(table.find(("q", "7")).is_err() && table.find(("z", "second")).is_err());
        assert_eq!(failures(table.counts(start + IDLE, ("z", "first"))), 1);
        assert_eq!((table.pairs.len(), failures(&table.overflow)), (PAIRS_MAX, 2));
        table.counts(start + 2 * IDLE, ("z", "second")).record(FAILED);
        assert!(table.find(("z", "second")).is_ok());
    }

    #[test]
    fn pair_named_like_the_overflow_series_does_not_duplicate_it() {
        let mut table = Table::default();
        table.counts(Instant::now(), (OVERFLOW, OVERFLOW)).record(FAILED);
        assert_eq!((table.pairs.len(), failures(&table.overflow)), (0, 1));
    }

    #[test]
    fn bucket_includes_its_upper_bound() {
        let mut buckets = Buckets::default();
        for millis in [0, 1_000, 1_001, 20_000_000] {
            buckets.observe(Duration::from_millis(millis));
        }
        assert_eq!(buckets.counts, [1, 0, 0, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
    }

    #[test]
    fn outcomes_are_listed_at_their_positions() {
        assert_eq!(OUTCOMES.map(position), [0, 1, 2, 3, 4, 5]);
    }
}
