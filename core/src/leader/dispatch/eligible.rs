//! The workers that can take the runs of a pool which requires or prefers labels, or needs several
//! slots (P17.8).

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::ids::{LabelHash, WorkerId};
use super::ranking::Ranking;
use super::routes::Route;
use super::slots::{SlotTable, Worker};
use crate::id::InstanceId;
use crate::leader::workers::sessions::{Sessions, WorkerSession};
use crate::spec::WorkerRequirements;

/// The connected workers that serve a pool's route and meet its requirements, busy or not.
#[derive(Debug)]
pub(super) struct EligibleWorkers {
    pub(super) needs: Arc<WorkerRequirements>,
    pub(super) required: Box<[LabelHash]>,
    by_fit: Ranking<Fit>,
    by_instance: Ranking<InstanceId>,
}

/// The tables from which a pool's workers are chosen.
#[derive(Clone, Copy)]
pub(super) struct WorkerSource<'a> {
    pub(super) route: &'a Route,
    pub(super) slots: &'a SlotTable,
    pub(super) sessions: &'a Sessions,
}

/// How well a worker suits a pool. The greatest value is the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Fit {
    preferred_labels: usize,
    free: u32,
    instance: InstanceId,
}

impl EligibleWorkers {
    pub(super) fn new(needs: Arc<WorkerRequirements>) -> Self {
        let required = needs.labels().iter().map(|label| LabelHash::of(label)).collect();
        Self { needs, required, by_fit: Ranking::default(), by_instance: Ranking::default() }
    }

    pub(super) fn is_empty(&mut self, source: WorkerSource<'_>) -> bool {
        self.update(source);
        self.by_fit.order().is_empty()
    }

    /// Among the workers with at least `free` slots, the one with most preferred labels, and then
    /// with most free slots.
    pub(super) fn best(&mut self, free: u32, source: WorkerSource<'_>) -> Option<WorkerId> {
        self.update(source);
        let order = self.by_fit.order();
        let mut best = order.last()?;
        while best.0.free < free {
            let less_preferred =
                Fit { preferred_labels: best.0.preferred_labels, ..Fit::default() };
            best = order.range(..(less_preferred, 0)).next_back()?;
        }
        Some(best.1)
    }

    /// Whether no worker with enough free slots has more preferred labels than this one.
    pub(super) fn is_preferred(&mut self, worker: WorkerId, source: WorkerSource<'_>) -> bool {
        if self.needs.prefer.is_empty() {
            return true;
        }
        let best = self.best(self.needs.slots(), source);
        let labels = |worker| self.by_fit.rank_of(worker).map(|fit| fit.preferred_labels);
        labels(worker) >= best.and_then(labels)
    }

    /// The worker at position `turn` when the workers are repeated in order of instance.
    pub(super) fn in_turn(&mut self, turn: usize, source: WorkerSource<'_>) -> Option<WorkerId> {
        let candidates = source.candidates(&self.required);
        self.by_instance.update(source.slots.worker_changes(), candidates, |worker| {
            Some(source.eligible(worker, &self.needs)?.0.instance)
        });
        self.by_instance.order().iter().cycle().nth(turn).map(|(_, worker)| *worker)
    }

    fn update(&mut self, source: WorkerSource<'_>) {
        let candidates = source.candidates(&self.required);
        self.by_fit.update(source.slots.worker_changes(), candidates, |worker| {
            let (&Worker { free, instance, .. }, session) = source.eligible(worker, &self.needs)?;
            let preferred = self.needs.prefer.iter().filter(|label| session.has_label(label));
            Some(Fit { preferred_labels: preferred.count(), free, instance })
        });
    }
}

impl<'a> WorkerSource<'a> {
    /// The worker and its session, if it serves the route and meets `needs`.
    pub(super) fn eligible(
        self,
        worker: WorkerId,
        needs: &WorkerRequirements,
    ) -> Option<(&'a Worker, &'a WorkerSession)> {
        let worker = self.slots.find(worker).filter(|it| self.route.is_served_by(it.group))?;
        Some((worker, self.sessions.session(worker.session).filter(|it| it.meets(needs))?))
    }

    /// A superset of the eligible workers: those with the rarest required label, or else all
    /// workers of the route.
    fn candidates(
        self,
        required: &[LabelHash],
    ) -> impl Iterator<Item = WorkerId> + Clone + use<'a> {
        let Self { route, slots, .. } = self;
        let rarest = required.iter().copied().min_by_key(|label| slots.count_with(*label));
        let groups = route.groups.iter().take_while(move |_| rarest.is_none());
        let labeled = rarest.and_then(|label| slots.workers_with(label));
        labeled.into_iter().chain(groups.map(|group| slots.workers_in(*group))).flatten().copied()
    }
}
