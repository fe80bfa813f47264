//! Records the slots in use and the depth of each queue, as series of a fixed length.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use dtask_core::state::State;
use dtask_core::time::Timestamp;

use super::{QueueFigures, Series};

/// The slots that one attempt takes.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    queue: usize,
    slots: u64,
}

/// The window of a trial, divided into buckets.
#[derive(Clone, Copy)]
pub(super) struct Window {
    pub(super) from: Timestamp,
    pub(super) until: Timestamp,
    pub(super) buckets: usize,
}

impl Window {
    /// Raises the buckets that overlap `period` to at least `value`.
    fn record(self, series: &mut Series, period: Range<Timestamp>, value: u64) {
        let (first, end) = (period.start.max(self.from), period.end.min(self.until));
        if first >= end {
            return;
        }
        let span = self.until.since(self.from).as_micros();
        let bucket = |at: Timestamp| at.since(self.from).as_micros() * self.buckets as u128 / span;
        for peak in &mut series.0[bucket(first) as usize..=bucket(end.plus_micros(-1)) as usize] {
            *peak = value.max(*peak);
        }
    }
}

#[derive(Default)]
struct QueueGauge {
    figures: QueueFigures,
    slots: u64,
    /// When `slots` last changed.
    since: Timestamp,
    /// A sum that is zero except within [`Gauges::pass`].
    depth: u64,
}

/// The gauges of all queues and of the cluster.
pub(super) struct Gauges {
    window: Window,
    by_name: BTreeMap<Box<str>, usize>,
    queues: Vec<QueueGauge>,
    slots: u64,
    series: Series,
}

impl Gauges {
    pub(super) fn new(window: Window) -> Self {
        let series = Series(vec![0; window.buckets]);
        Self { window, by_name: BTreeMap::new(), queues: Vec::new(), slots: 0, series }
    }

    pub(super) fn occupy(&mut self, now: Timestamp, queue: &str, slots: u64) -> Usage {
        let queue = self.find(queue);
        self.slots += slots;
        *self.slots_of(queue, now) += slots;
        Usage { queue, slots }
    }

    pub(super) fn release(&mut self, now: Timestamp, usage: Usage) {
        self.slots -= usage.slots;
        *self.slots_of(usage.queue, now) -= usage.slots;
    }

    /// Records a period in which `state` does not change. A run that starts when it is due is
    /// therefore never part of a queue's depth.
    pub(super) fn pass(&mut self, period: Range<Timestamp>, state: &State) {
        self.window.record(&mut self.series, period.clone(), self.slots);
        let mut waiting = Vec::new();
        for (name, runs) in state.queue_depths() {
            let queue = self.find(name);
            self.queues[queue].depth += runs;
            waiting.push(queue);
        }
        for queue in waiting {
            let QueueGauge { figures, depth, .. } = &mut self.queues[queue];
            self.window.record(&mut figures.depth, period.clone(), core::mem::take(depth));
        }
    }

    /// Returns the figures of each queue, and the slots in use in the cluster.
    pub(super) fn finish(mut self) -> (BTreeMap<Box<str>, QueueFigures>, Series) {
        let by_name = core::mem::take(&mut self.by_name);
        let figures = |(name, queue): (Box<str>, usize)| {
            self.slots_of(queue, self.window.until);
            (name, core::mem::take(&mut self.queues[queue].figures))
        };
        let queues = by_name.into_iter().map(figures).collect();
        (queues, self.series)
    }

    /// Records a queue's slots up to `now`, so that the caller can change them.
    fn slots_of(&mut self, queue: usize, now: Timestamp) -> &mut u64 {
        let QueueGauge { figures, slots, since, .. } = &mut self.queues[queue];
        self.window.record(&mut figures.slots, core::mem::replace(since, now)..now, *slots);
        slots
    }

    fn find(&mut self, name: &str) -> usize {
        self.by_name.get(name).copied().unwrap_or_else(|| {
            let zeros = Series(vec![0; self.window.buckets]);
            let figures = QueueFigures { slots: zeros.clone(), depth: zeros };
            self.queues.push(QueueGauge { figures, ..QueueGauge::default() });
            self.by_name.insert(name.into(), self.queues.len() - 1);
            self.queues.len() - 1
        })
    }
}
