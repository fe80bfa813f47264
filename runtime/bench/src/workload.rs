//! Defines the benchmark's tasks: their ids, queues and required labels.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use bytes::Bytes;
use dtask_proto::v1::TaskSpec;
use uuid::Uuid;

use crate::{BenchConfig, KIND, LocalConfig};

/// A label set has one label from each group, so that every set costs the same to match.
const LABEL_GROUPS: [char; 4] = ['a', 'b', 'c', 'd'];
/// With 4 groups, a worker needs 60 of the 64 labels that it may have.
const LABELS_PER_GROUP: u64 = 15;
const LABEL_VALUE: &str = "1";
/// The number of different label sets that one worker can serve.
pub const LABEL_SETS_MAX: u64 = LABELS_PER_GROUP.pow(LABEL_GROUPS.len() as u32);

/// A task type that no worker of the benchmark handles.
const UNSERVED_KIND: &str = "bench-unserved";
const UNRUNNABLE_BATCH: usize = 1_000;

/// Builds the measured tasks, which are numbered from 0.
#[derive(Debug)]
pub(super) struct Workload {
    payload: Bytes,
    /// The due time of all tasks, in microseconds since 1970.
    at: Option<i64>,
    random_ids: bool,
    queues: u64,
    label_sets: u64,
}

impl Workload {
    /// `due` is the instant at which all tasks are due, if they run during the benchmark.
    pub(super) fn new(config: &BenchConfig, due: Option<SystemTime>) -> Result<Self> {
        let in_an_hour = || SystemTime::now() + Duration::from_secs(3_600);
        Ok(Self {
            payload: Bytes::from(vec![b'x'; config.payload_bytes]),
            at: config.waiting.then(in_an_hour).or(due).map(micros).transpose()?,
            random_ids: config.random_ids,
            queues: config.queues.max(1),
            label_sets: config.local.as_ref().map_or(0, |local| local.label_sets),
        })
    }

    pub(super) fn new_id(&self) -> Uuid {
        if self.random_ids { Uuid::new_v4() } else { Uuid::now_v7() }
    }

    /// The tasks cycle through every combination of queue and label set.
    pub(super) fn spec(&self, number: u64, id: Uuid) -> TaskSpec {
        let mut spec = TaskSpec {
            at: self.at,
            id: id.hyphenated().encode_lower(&mut Uuid::encode_buffer()).to_owned(),
            id_generated: true,
            r#type: KIND.into(),
            payload: self.payload.clone(),
            ..TaskSpec::default()
        };
        if self.queues > 1 {
            spec.queue = format!("bench-{}", number % self.queues);
        }
        if let Some(set) = (number / self.queues).checked_rem(self.label_sets) {
            spec.require = label_names(set).map(|name| (name, LABEL_VALUE.into())).collect();
        }
        spec
    }
}

/// Microseconds since 1970.
pub(super) fn micros(time: SystemTime) -> Result<i64> {
    Ok(i64::try_from(time.duration_since(SystemTime::UNIX_EPOCH)?.as_micros())?)
}

/// Each digit of `set` in base [`LABELS_PER_GROUP`] selects the label of one group.
fn label_names(set: u64) -> impl Iterator<Item = String> {
    LABEL_GROUPS.into_iter().zip(0..).map(move |(group, digit)| {
        format!("{group}{}", set / LABELS_PER_GROUP.pow(digit) % LABELS_PER_GROUP)
    })
}

/// The labels, as `name=value`, with which a worker serves the first `label_sets` sets.
pub(super) fn worker_labels(label_sets: u64) -> Vec<String> {
    let names: BTreeSet<String> = (0..label_sets).flat_map(label_names).collect();
    names.into_iter().map(|name| format!("{name}={LABEL_VALUE}")).collect()
}

/// The tasks that are ready throughout the benchmark, but that no worker can run.
pub(super) fn unrunnable_batches(options: &LocalConfig) -> impl Iterator<Item = Vec<TaskSpec>> {
    let unmatched = (0..options.unmatched_label_sets).map(|number| TaskSpec {
        id: format!("unmatched-{number}"),
        r#type: KIND.into(),
        require: [("unmatched".into(), number.to_string())].into(),
        ..TaskSpec::default()
    });
    let unserved = (0..options.unserved_queues).map(|number| TaskSpec {
        id: format!("unserved-{number}"),
        r#type: UNSERVED_KIND.into(),
        queue: format!("unserved-{number}"),
        ..TaskSpec::default()
    });
    let mut tasks = unmatched.chain(unserved);
    std::iter::from_fn(move || {
        let batch: Vec<_> = tasks.by_ref().take(UNRUNNABLE_BATCH).collect();
        (!batch.is_empty()).then_some(batch)
    })
}
