//! The last phase of some seeds: a namespace is filled to its quota. It must then refuse tasks
//! while its neighbors accept them, and accept tasks again once it has room (P12.10, B1).

use bytes::Bytes;
use dtask_core::api::{Mutation, Rejection, Reply, Request};
use dtask_core::limits::{CLASS_COST, NAMESPACE_QUOTA, RECORD_COST};
use dtask_core::spec::{NewTask, Profile, QuotasUpdate, Schedule, TraceContext};

use super::World;
use super::client::Purpose;
use super::settings::change_quotas;
use super::trace::Probe;
use crate::check::{Verdict, hold};

/// The phase runs in 1 of this many seeds. It is prime, so that every profile gets its turn.
const ONE_SEED_IN: u64 = 23;
/// The least that a task of a new type is charged: its class, its profile and its record. New types
/// are the cheapest way to reach the quota.
const COST_MIN: u64 = CLASS_COST + 2 * RECORD_COST;
/// The same with its id and the bytes of its profile.
const COST_MAX: u64 = COST_MIN + 256;
/// The quota that the namespace gets for itself in some seeds.
const OWN_QUOTA: u64 = 16 << 20;
/// How long to wait for a reply, or for a deleted task to leave memory.
const WAIT_MICROS: u64 = 10_000_000;
const DAY_MICROS: i64 = 86_400_000_000;

impl World {
    /// Runs the phase if the cluster is healthy. It is abandoned if a reply does not arrive.
    pub(super) fn b1_namespace_stays_within_quota(&mut self) -> Verdict {
        let is_healthy = self.degradation.is_none()
            && !self.is_superseded()
            && self.history.down_until <= self.at
            && self.config.history.outbox_bytes_max == 0;
        if !is_healthy || self.config.seed % ONE_SEED_IN != 1 {
            return Ok(());
        }
        let Some(quota) = self.choose_quota() else {
            return Ok(());
        };
        let (least, most) = (quota / COST_MAX, quota / COST_MIN + 1);
        let fill = (0..most + 8).map(|n| self.distant_task(&format!("quota/t{n}"), "quota/q"));
        let Some(accepted) = self.submit_and_wait(fill.collect()) else { return Ok(()) };
        let count = accepted.iter().filter(|accepted| **accepted).count() as u64;
        hold!(
            "B1",
            (least..=most).contains(&count),
            "a namespace accepted {count} tasks, but its quota allows {least} to {most}"
        );

        // The queue determines which namespace is charged, not the id.
        let others = [("quota2/a", "quota2/q"), ("quota", "quota"), ("outside", "quota/q")];
        let others = others.map(|(id, queue)| self.distant_task(id, queue));
        let Some(accepted) = self.submit_and_wait(others.into()) else { return Ok(()) };
        hold!("B1", accepted == [true, true, false], "beside a full namespace: {accepted:?}");

        for id in ["quota/t0", "quota/t1", "quota/t2"] {
            self.ask_and_wait(Request::Mutate(Mutation::Delete {
                id: id.into(),
                cancel: false,
                past: None,
            }));
        }
        let (until, changes) = (self.at + WAIT_MICROS, self.chain.state().changes());
        self.run_until(|world| world.chain.state().stored() >= changes || world.at > until);
        let has_room = self.at <= until && self.lookup("quota/t2").is_none();
        let task = self.distant_task("quota/later", "quota/q");
        if let Some(accepted) = self.submit_and_wait(vec![task]).filter(|_| has_room) {
            hold!("B1", accepted == [true], "a namespace stays full after tasks were deleted");
            self.probes.hit(Probe::QuotaReached);
        }
        Ok(())
    }

    /// Gives the namespace its own quota in half of the seeds. Returns its quota, or `None` if that
    /// is unknown.
    fn choose_quota(&mut self) -> Option<u64> {
        if self.config.seed.is_multiple_of(2) {
            return Some(NAMESPACE_QUOTA);
        }
        let namespaces = vec![("quota".into(), Some(OWN_QUOTA))];
        let request = change_quotas(QuotasUpdate { namespaces, ..QuotasUpdate::default() });
        matches!(self.ask_and_wait(request)?, Reply::Settings(_)).then_some(OWN_QUOTA)
    }

    /// A task with a type of its own that does not fall due before the seed ends.
    fn distant_task(&self, id: &str, queue: &str) -> NewTask {
        NewTask {
            id: id.into(),
            name: "".into(),
            payload: Bytes::new(),
            priority: 5,
            schedule: Schedule::At(self.workload_now().plus_micros(DAY_MICROS)),
            profile: Profile { kind: id.into(), queue: queue.into(), ..self.fresh_profile() },
            archived_upstreams: Vec::new(),
            absent_as_of: Some(dtask_core::spec::task::Absence::GENERATED),
            trace: TraceContext::default(),
        }
    }

    /// Returns whether each task was accepted, or `None` if any failed for a reason but a limit.
    fn submit_and_wait(&mut self, tasks: Vec<NewTask>) -> Option<Vec<bool>> {
        let Reply::Submitted(results) = self.ask_and_wait(Request::Submit(tasks))? else {
            return None;
        };
        let outcomes = results.iter().map(|result| match result {
            Ok(_) => Some(true),
            Err(Rejection::Full { .. }) => Some(false),
            Err(_) => None,
        });
        outcomes.collect()
    }

    fn ask_and_wait(&mut self, request: Request) -> Option<Reply> {
        let (mut call, _) = self.draw_call(0, request, Purpose::Quota, 0);
        call.node = self.leader()?;
        self.call(call, Some(WAIT_MICROS));
        let until = self.at + WAIT_MICROS;
        self.run_until(|world| world.quota_reply.is_some() || world.at > until);
        self.quota_reply.take()
    }
}
