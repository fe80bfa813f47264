//! Draws the reads that clients send: listings with filters, attempts, queues and cluster status.

use dtask_core::api::{Request, TaskFilter};
use dtask_core::id::Serial;
use dtask_core::rng::Rng;
use dtask_core::spec::NewTask;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;

use super::World;
use super::names::{NameSet, pick};
use super::schedules::draw_time;
use super::specs::{OWNERS, TASK_NAMES, draw_tags};

const STATUSES: [TaskStatus; 7] = [
    TaskStatus::Waiting,
    TaskStatus::Ready,
    TaskStatus::Running,
    TaskStatus::Succeeded,
    TaskStatus::Failed,
    TaskStatus::Cancelled,
    TaskStatus::Skipped,
];

impl World {
    /// Draws a read. Its bounds come from `task`, so that the task lies exactly on them.
    pub(super) fn draw_read(&mut self, who: usize, task: &NewTask) -> Request {
        let (view, now, names) = (self.lookup(&task.id), self.workload_now(), self.config.names);
        let client = &mut self.clients[who];
        let rng = &mut client.rng;
        let (id, stale) = (task.id.clone(), rng.chance(1, 4));
        let limit = pick(rng, &[1, 2, 5, 50]);
        let token = view.as_ref().and_then(|view| view.last_run.as_ref()?.token);
        let created_at = view.as_ref().map_or(now, |view| view.created_at);
        match rng.below(16) {
            0 => {
                let others = client.known.iter().rev().take(3).map(|task| task.id.clone());
                let others = others.filter(|other| *other != task.id);
                let ids = Some(others.chain([id]).collect());
                Request::Tasks { ids, filter: Box::default(), cursor: 0, limit: 50, stale }
            }
            1..=5 => {
                let filter = draw_filter(rng, &names, &id, created_at);
                let cursor = if rng.chance(1, 4) { rng.below(32) } else { 0 };
                Request::Tasks { ids: None, filter, cursor, limit, stale }
            }
            6..=8 => {
                let own = view.and_then(|view| Some((view.next_run_at?, Serial(view.serial))));
                let after = own.unwrap_or((draw_time(rng, now, 0, 20), Serial(0)));
                let after = rng.chance(1, 2).then_some(after);
                let filter = draw_filter(rng, &names, &id, created_at);
                Request::Upcoming { filter, after, limit, stale }
            }
            9 | 10 => {
                Request::Attempts { id, with_output: token.filter(|_| rng.chance(1, 2)), stale }
            }
            11 => Request::Queues { only: None, stale },
            12 => Request::Queues { only: Some(pick(rng, &names.queues).into()), stale },
            13 => Request::Troubles,
            14 => Request::Follow { id, token: None, offset: 0, attached: false },
            _ => pick(rng, &[Request::Cluster, Request::Workers, Request::Settings { stale }]),
        }
    }
}

/// Sets up to 2 conditions: with more, hardly any task matches.
fn draw_filter(rng: &mut Rng, names: &NameSet, id: &str, created_at: Timestamp) -> Box<TaskFilter> {
    let mut filter = TaskFilter::default();
    for _ in 0..rng.below(3) {
        match rng.below(13) {
            0 => filter.statuses = STATUSES.into_iter().filter(|_| rng.chance(1, 3)).collect(),
            1 => filter.kind = Some(pick(rng, &names.kinds).into()),
            2 => filter.queue = Some(names.queue_pattern(rng)),
            3 => filter.name = Some(pick(rng, &TASK_NAMES).into()),
            4 => filter.owner = Some(pick(rng, &OWNERS).into()),
            5 => filter.tags = draw_tags(rng),
            6 => filter.created_after = Some(created_at),
            7 => filter.created_before = Some(created_at),
            8 => filter.recurring = true,
            9 => filter.failing = true,
            10 => filter.unplanned = true,
            11 => filter.one_off = true,
            _ => {
                let text = pick(rng, &[id, id, TASK_NAMES[1]]);
                filter.prefix = Some(text[..=rng.below(text.len() as u64) as usize].into());
            }
        }
    }
    Box::new(filter)
}
