//! What some clients ask beyond plain tasks: timeouts, labels, steps, tasks to come after, notifications.

use bytes::Bytes;
use dtask_core::rng::Rng;
use dtask_core::spec::steps::{self, Step, Work};
use dtask_core::spec::{Conditions, Event, NewTask, OnFailure, Profile, Schedule};

use super::World;
use super::config::log_uniform;
use super::profile::Profile as Bias;
use super::worker::{KEYS, KINDS, QUEUES};

impl World {
    /// Whether anybody does, in this seed.
    pub(super) fn has_conditions(&self) -> bool {
        self.config.profile != Bias::Calm
            && Rng::new(self.config.seed).fork("conditions").chance(1, 3)
    }

    /// Gives some of a client's new tasks conditions or steps.
    pub(super) fn with_conditions(&mut self, who: usize, mut task: NewTask) -> NewTask {
        let (wanted, client) = (self.has_conditions(), &mut self.clients[who]);
        let rng = &mut client.rng;
        if !wanted || !rng.chance(1, 3) {
            return task;
        }
        let once = !matches!(task.schedule, Schedule::Recurring(_));
        let mut conditions = of_work(rng);
        conditions.deadline_ms = span(rng);
        conditions.no_default_notify =
            conditions.deadline_ms.is_some_and(|ms| ms.is_multiple_of(3));
        if rng.chance(1, 4) {
            let late_after_ms = log_uniform(rng, 1_000, 10_000);
            // Half of them name the level 2 events, which a cluster at level 1 refuses.
            let wanted =
                |event: &Event| late_after_ms.is_multiple_of(2) || event.required_level().is_none();
            let events = Event::ALL.into_iter().filter(wanted);
            conditions.notify = events.map(|event| (event, "http://ops".into())).collect();
            conditions.late_after_ms = Some(late_after_ms);
        }
        if once && rng.chance(1, 2) {
            let latest = client.known.iter().rev().take(1 + rng.below(2) as usize);
            conditions.after = latest.map(|task| task.id.clone()).collect();
            conditions.on_failure = OnFailure::ALL[rng.below(4) as usize];
        }
        match rng.below(8) {
            0..=2 => {
                task.payload = table(rng, &task.profile);
                task.profile.kind = steps::KIND.into();
            }
            3 => (conditions.needs.broadcast, task.payload) = (true, Bytes::from_static(b"all")),
            4 => conditions.needs.require = vec![format!("place={}", rng.below(3)).into()],
            5 => conditions.needs.prefer = vec!["worker=w1".into()],
            6 if once => conditions.needs.more_slots = 1 + rng.below(3) as u32,
            _ => {}
        }
        task.profile.conditions = conditions.boxed();
        task
    }
}

fn span(rng: &mut Rng) -> Option<u64> {
    rng.chance(1, 3).then(|| log_uniform(rng, 1_000, 30_000))
}

/// What a step may have too.
fn of_work(rng: &mut Rng) -> Conditions {
    Conditions {
        queue_timeout_ms: span(rng),
        at_most_once: rng.chance(1, 4),
        ..Conditions::default()
    }
}

fn table(rng: &mut Rng, task: &Profile) -> Bytes {
    let name = |place: u64| format!("s{place}").into_boxed_str();
    let steps: Vec<Step> = (0..1 + rng.below(6))
        .map(|place| {
            let after: Vec<_> = (0..place).filter(|_| rng.chance(1, 2)).map(name).collect();
            let rule = if after.is_empty() { 0 } else { rng.below(4) as usize };
            let profile = Profile {
                kind: KINDS[rng.below(3) as usize].into(),
                queue: QUEUES[usize::from(rng.chance(1, 4))].into(),
                key: Some(KEYS[usize::from(rng.chance(1, 8))])
                    .filter(|key| **key != *task.key)
                    .unwrap_or("")
                    .into(),
                debounce: None,
                conditions: of_work(rng).boxed(),
                ..task.clone()
            };
            let (priority, payload) = (rng.below(10) as u8, format!("step {place}").into());
            let work = Work { priority, profile, payload, taken_over: None };
            Step { name: name(place), after, on_failure: OnFailure::ALL[rule], work }
        })
        .collect();
    steps::table(&steps).expect("each comes after earlier ones")
}
