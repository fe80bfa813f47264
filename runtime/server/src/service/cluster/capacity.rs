//! Determines which workers can run a queue's ready tasks.

use std::collections::BTreeSet;

use dtask_core::api::QueueView;
use dtask_core::namespace;
use dtask_core::spec::conditions::WORKER_LABEL;
use dtask_core::state::WorkView;
use dtask_proto::v1;

use crate::convert::views;

/// The most worker names that are listed for one queue.
const NAMED_MAX: usize = 20;

pub(super) fn with_workers(mut view: QueueView, workers: &[v1::Worker]) -> v1::Queue {
    let work = std::mem::take(&mut view.work);
    let mut queue = views::queue(view);
    let accepts = |it: &&v1::Worker| it.connected && !it.draining && !it.unresponsive;
    let serves = |it: &&v1::Worker| namespace::matches_any(&it.queues, &queue.name);
    let workers: Vec<_> = workers.iter().filter(accepts).filter(serves).collect();
    for of_type in &mut queue.types {
        let own = || work.iter().filter(|it| *it.kind == of_type.r#type);
        let able = workers.iter().filter(|worker| own().any(|it| can_run(worker, it)));
        let free: Vec<u32> = able.map(|it| it.slots.saturating_sub(it.used_slots)).collect();
        (of_type.workers, of_type.free_slots) = (Some(free.len() as u32), Some(free.iter().sum()));
    }
    let (able, others): (Vec<_>, Vec<_>) =
        workers.into_iter().partition(|worker| work.iter().any(|it| can_run(worker, it)));
    queue.worker_count = (!work.is_empty()).then_some(able.len() as u32);
    (queue.workers, queue.other_workers) = (first_names(&able), first_names(&others));
    queue
}

fn first_names(workers: &[&v1::Worker]) -> Vec<String> {
    let names: BTreeSet<&String> = workers.iter().map(|worker| &worker.name).collect();
    names.into_iter().take(NAMED_MAX).cloned().collect()
}

/// Whether a worker has the type, the labels and enough slots, free or not. This is the leader's rule.
fn can_run(worker: &v1::Worker, work: &WorkView) -> bool {
    let has = |label: &str| match label.strip_prefix(WORKER_LABEL) {
        Some(name) => name == worker.name,
        None => {
            let (name, value) = label.split_once('=').unwrap_or((label, ""));
            worker.labels.get(name).is_some_and(|own| own == value)
        }
    };
    worker.types.iter().any(|kind| **kind == *work.kind)
        && work.needs.slots() <= worker.slots
        && work.needs.require.iter().all(|label| has(label))
}

#[cfg(test)]
mod tests {
    use dtask_core::spec::WorkerRequirements;
    use dtask_core::state::TypeView;
    use dtask_core::time::Timestamp;

    use super::*;

    #[test]
    fn only_workers_that_can_run_the_ready_work_serve_a_queue() {
        let needs = WorkerRequirements {
            require: vec!["gpu=a100".into()],
            extra_slots: 1,
            ..WorkerRequirements::default()
        };
        let queue = QueueView {
            name: "shop/video".into(),
            types: vec![TypeView { kind: "encode".into(), ready: 3, since: Timestamp::default() }],
            work: vec![WorkView { kind: "encode".into(), needs }],
            ..QueueView::default()
        };
        let able = |name: &str| v1::Worker {
            name: name.into(),
            types: vec!["encode".into()],
            labels: [("gpu".into(), "a100".into())].into(),
            slots: 4,
            connected: true,
            ..v1::Worker::default()
        };
        let workers = [
            v1::Worker { running: 1, used_slots: 3, ..able("any-queue") },
            v1::Worker { queues: vec!["shop/*".into()], ..able("namespace") },
            v1::Worker { queues: vec!["mail".into()], ..able("other-queue") },
            v1::Worker { types: vec!["exec".into()], ..able("other-type") },
            v1::Worker { labels: [("gpu".into(), "t4".into())].into(), ..able("other-label") },
            v1::Worker { slots: 1, ..able("small") },
            v1::Worker { draining: true, ..able("draining") },
            v1::Worker { unresponsive: true, ..able("stopped") },
            v1::Worker { connected: false, ..able("gone") },
        ];
        let served = with_workers(queue.clone(), &workers);
        assert_eq!(served.workers, ["any-queue", "namespace"]);
        assert_eq!(served.worker_count, Some(2));
        assert_eq!(served.other_workers, ["other-label", "other-type", "small"]);
        assert_eq!((served.types[0].workers, served.types[0].free_slots), (Some(2), Some(5)));
        let empty = QueueView { types: Vec::new(), work: Vec::new(), ..queue };
        assert_eq!(with_workers(empty, &workers).worker_count, None);
    }
}
