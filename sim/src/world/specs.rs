//! Draws the specs that clients submit, and edits of them. Every spec is one that the API accepts.

use bytes::Bytes;
use dtask_core::rng::Rng;
use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::spec::task::Absence;
use dtask_core::spec::workflows::steps::{self, StepTask, WorkflowStep};
use dtask_core::spec::{
    Backoff, Conditions, Debounce, Hooks, Misfire, NewTask, NotifyEvent, OnFailure, Overlap,
    Profile, RecurrenceRule, RetryPolicy, Schedule, TaskMetadata, TraceContext, WorkerRequirements,
};
use dtask_core::time::Timestamp;
use dtask_core::{limits, namespace};

use super::config::{Config, log_uniform};
use super::durable::program;
use super::mix::Feature;
use super::names::{LABELS, pick, subset};
use super::profile::FaultProfile;
use super::validate::assert_valid;
use super::{calendars, schedules};

pub(super) const OWNERS: [&str; 3] = ["ops", "ops2", "Ops"];
pub(super) const TASK_NAMES: [&str; 3] = ["report", "report 2", "c0-1"];

/// A generator of specs.
pub(super) struct Specs<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) config: &'a Config,
    /// The replicated time, around which due times are drawn.
    pub(super) now: Timestamp,
}

impl Specs<'_> {
    /// Draws a task that depends on the tasks `after`, unless it is a schedule.
    pub(super) fn task(
        &mut self,
        id: Box<str>,
        queue: &str,
        mut schedule: Schedule,
        after: Vec<Box<str>>,
    ) -> NewTask {
        self.draw_calendars(&id, &mut schedule, 2);
        let is_one_off = !matches!(schedule, Schedule::Recurring(_));
        let mut conditions = self.step_conditions(is_one_off);
        conditions.deadline_ms = self.duration_if(Feature::Deadline);
        conditions.needs.broadcast = self.has(Feature::Broadcast);
        conditions.retain_ms = self.has(Feature::Retain).then(|| draw_retention(self.rng));
        (conditions.after, conditions.on_failure) = (after, pick(self.rng, &OnFailure::ALL));
        self.draw_notifications(&mut conditions);
        self.draw_hooks(namespace::of(&id), &mut conditions);
        if self.has(Feature::Unique) {
            conditions.unique = Some(pick(self.rng, &self.config.names.keys).into());
            conditions.unique_for_ms =
                self.rng.chance(1, 2).then(|| log_uniform(self.rng, 100, 20_000));
        }
        let is_durable = self.config.profile == FaultProfile::Durable && self.rng.chance(10, 16);
        conditions.needs.durable = is_durable;
        let mut profile = Profile {
            kind: pick(self.rng, &self.config.names.kinds).into(),
            queue: queue.into(),
            retry: self.retry(),
            run_timeout_ms: log_uniform(self.rng, 500, 30_000),
            key: self.key(),
            debounce: self.has(Feature::Debounce).then(|| self.debounce()),
            about: self.about(),
            conditions: conditions.boxed(),
        };
        let mut payload = self.payload();
        if is_durable {
            payload = program::draw_payload(self.rng, is_one_off);
        } else if self.has(Feature::Workflow) {
            payload = self.steps(namespace::of(&id), &profile, is_one_off);
            profile.kind = steps::KIND.into();
        }
        let name = if self.rng.chance(1, 4) { pick(self.rng, &TASK_NAMES) } else { "" };
        let is_id_generated = xxhash_rust::xxh3::xxh3_64(id.as_bytes()).is_multiple_of(2);
        let task = NewTask {
            id,
            name: name.into(),
            payload,
            priority: self.rng.below(10) as u8,
            schedule,
            profile,
            archived_upstreams: Vec::new(),
            absent_as_of: is_id_generated.then_some(Absence::GENERATED),
            trace: if self.rng.chance(1, 3) {
                draw_trace(self.rng)
            } else {
                TraceContext::default()
            },
        };
        self.conform(task)
    }

    /// Draws `count` changes of single fields. A change may leave the field as it is.
    pub(super) fn edit(&mut self, mut task: NewTask, count: u64) -> NewTask {
        let queue = self.config.names.queue_for(self.rng, namespace::of(&task.id));
        let other = self.task(task.id.clone(), queue, task.schedule.clone(), Vec::new());
        let (new, wanted) = (&other.profile, other.profile.conditions());
        let mut own = task.profile.conditions().clone();
        for _ in 0..count {
            let profile = &mut task.profile;
            let has_table = *profile.kind == *steps::KIND || *new.kind == *steps::KIND;
            match self.rng.below(30) {
                0..=4 if has_table => {
                    (task.payload, profile.kind) = (other.payload.clone(), new.kind.clone());
                }
                0..=3 => task.payload = other.payload.clone(),
                4 => profile.kind = new.kind.clone(),
                5 | 6 => profile.queue = new.queue.clone(),
                7 => profile.retry = new.retry.clone(),
                8 => profile.run_timeout_ms = new.run_timeout_ms,
                9 => task.priority = other.priority,
                10 => task.name = other.name.clone(),
                11 => profile.key = new.key.clone(),
                12 => profile.debounce = new.debounce,
                13 => profile.about = new.about.clone(),
                14 => own.queue_timeout_ms = wanted.queue_timeout_ms,
                15 => own.deadline_ms = wanted.deadline_ms,
                16 => (own.at_most_once, own.retain_ms) = (wanted.at_most_once, wanted.retain_ms),
                17 => own.needs = wanted.needs.clone(),
                18 => {
                    (own.notify, own.late_after_ms) = (wanted.notify.clone(), wanted.late_after_ms);
                    own.no_default_notify = wanted.no_default_notify;
                }
                // An update must refuse other upstream tasks (P18.6).
                19 if self.rng.chance(1, 3) => own.after.clear(),
                19 => own.on_failure = pick(self.rng, &OnFailure::ALL),
                20 | 21 => {
                    (own.hooks, own.hook_retries) = (wanted.hooks.clone(), wanted.hook_retries)
                }
                22 => own.lost_retries = wanted.lost_retries,
                // An update must refuse another unique key (P8.8).
                23 => {
                    (own.unique, own.unique_for_ms) = (wanted.unique.clone(), wanted.unique_for_ms)
                }
                _ => schedules::edit(self.rng, &mut task.schedule, self.now),
            }
        }
        if count > 0 {
            self.draw_calendars(&task.id, &mut task.schedule, 4);
        }
        task.profile.conditions = own.boxed();
        self.conform(task)
    }

    /// Resolves the combinations of independently drawn fields that the API refuses.
    pub(super) fn conform(&self, mut task: NewTask) -> NewTask {
        let mut conditions = task.profile.conditions().clone();
        if let Schedule::Recurring(recurrence) = &mut task.schedule {
            (task.profile.debounce, task.trace) = Default::default();
            conditions.after.clear();
            (conditions.unique, conditions.unique_for_ms) = (None, None);
            // A schedule whose runs need several slots would keep workers from filling (L14).
            conditions.needs.extra_slots = 0;
            if (recurrence.misfire, recurrence.overlap) == (Misfire::FireAll, Overlap::Skip) {
                recurrence.overlap = Overlap::BufferAll;
            }
            let start = match recurrence.rule {
                RecurrenceRule::Every { start, .. } => start,
                RecurrenceRule::Cron { .. } => recurrence.details.starts_at,
            };
            if let (Some(start), Some(end)) = (start, &mut recurrence.details.ends_at) {
                *end = start.max(*end);
            }
        }
        if *task.profile.kind == *steps::KIND {
            (conditions.needs.broadcast, conditions.needs.durable) = (false, false);
            let steps = steps::read(&task.payload).expect("a workflow has a step table");
            let [step_key, other_key] = self.config.names.keys;
            let is_used = steps.iter().any(|step| !step.work.profile.key.is_empty());
            if is_used && *task.profile.key == *step_key {
                task.profile.key = other_key.into();
            }
        }
        if conditions.needs.durable {
            (conditions.needs.broadcast, conditions.at_most_once) = (false, false);
            task.profile.debounce = None;
        }
        if conditions.needs.broadcast {
            task.payload.truncate(limits::BROADCAST_PAYLOAD_BYTES_MAX);
        }
        if conditions.after.is_empty() {
            conditions.on_failure = OnFailure::default();
        }
        if conditions.at_most_once {
            conditions.lost_retries = conditions.lost_retries.map(|_| 0);
        }
        conditions.after.sort_unstable();
        conditions.after.dedup();
        task.profile.debounce = task.profile.debounce.filter(|_| !task.profile.key.is_empty());
        task.profile.conditions = conditions.boxed();
        assert_valid(&task);
        task
    }

    /// Makes 1 in `one_in` schedules name calendars.
    fn draw_calendars(&mut self, id: &str, schedule: &mut Schedule, one_in: u64) {
        if let Schedule::Recurring(recurrence) = schedule
            && self.config.has_calendars_and_sessions()
            && self.rng.chance(1, one_in)
        {
            calendars::name_calendars(self.rng, recurrence, namespace::of(id));
        }
    }

    fn has(&mut self, feature: Feature) -> bool {
        self.config.mix.has(self.rng, feature)
    }

    fn duration_if(&mut self, feature: Feature) -> Option<u64> {
        self.has(feature).then(|| log_uniform(self.rng, 1_000, 30_000))
    }

    fn payload(&mut self) -> Bytes {
        let size = log_uniform(self.rng, 1, self.config.load.payload_max) as usize;
        vec![b'a' + self.rng.below(26) as u8; size].into()
    }

    fn key(&mut self) -> Box<str> {
        let key = if self.has(Feature::Key) { pick(self.rng, &self.config.names.keys) } else { "" };
        key.into()
    }

    fn retry(&mut self) -> RetryPolicy {
        let rng = &mut *self.rng;
        let backoff_base_ms = log_uniform(rng, 10, 2_000);
        RetryPolicy {
            max_retries: rng.below(4) as u16,
            backoff: pick(rng, &[Backoff::Fixed, Backoff::Exponential]),
            backoff_base_ms,
            backoff_max_ms: pick(rng, &[backoff_base_ms, 3 * backoff_base_ms, 8_000]),
            no_retry_exit: pick::<&[i32]>(rng, &[&[], &[], &[], &[3], &[1, 3]]).to_vec(),
        }
    }

    fn debounce(&mut self) -> Debounce {
        match self.rng.below(3) {
            0 => Debounce::BufferOne,
            1 => Debounce::BufferLatest { postpone_max_ms: None },
            _ => Debounce::BufferLatest { postpone_max_ms: Some(pick(self.rng, &[2_000, 5_000])) },
        }
    }

    fn about(&mut self) -> TaskMetadata {
        let owner = if self.rng.chance(1, 4) { pick(self.rng, &OWNERS) } else { "" };
        TaskMetadata { owner: owner.into(), tags: draw_tags(self.rng) }
    }

    /// Each event gets a URL of its own, so that a notification sent to another event's URL shows.
    fn draw_notifications(&mut self, conditions: &mut Conditions) {
        conditions.no_default_notify = self.config.mix.is_dense && self.rng.chance(1, 16);
        if !self.has(Feature::Notify) {
            return;
        }
        let scheme = if self.rng.chance(1, 8) { "secret:" } else { "http://ops/" };
        for event in NotifyEvent::ALL {
            if self.rng.chance(2, 3) {
                conditions.notify.push((event, format!("{scheme}{}", event.name()).into()));
            }
        }
        let has_late = conditions.url(NotifyEvent::Late).is_some();
        conditions.late_after_ms = has_late.then(|| log_uniform(self.rng, 1_000, 10_000));
    }

    /// Draws the hooks of a task in the namespace `home`.
    fn draw_hooks(&mut self, home: &str, conditions: &mut Conditions) {
        if !self.has(Feature::Hooks) {
            return;
        }
        let (rng, names) = (&mut *self.rng, self.config.names);
        let kinds = Vec::from_iter(names.kinds.into_iter().filter(|kind| *kind != "exec"));
        let [on_finish, on_failure] = pick(rng, &[[true, false], [false, true], [true, true]])
            .map(|is_set| is_set.then(|| pick(rng, &kinds).into()));
        let queue = rng.chance(1, 3).then(|| names.queue_for(rng, home).into());
        conditions.hooks = Hooks { on_finish, on_failure, queue };
        conditions.hook_retries = rng.chance(1, 2).then(|| rng.below(3) as u32);
    }

    /// Draws the conditions that a step can have as well as a task.
    fn step_conditions(&mut self, is_one_off: bool) -> Conditions {
        let mut needs = WorkerRequirements::default();
        if self.has(Feature::Labels) {
            needs.require = subset(self.rng, &LABELS, (1, 3));
            needs.prefer = subset(self.rng, &LABELS, (1, 3));
        }
        if is_one_off && self.has(Feature::Slots) {
            needs.extra_slots = 1 + self.rng.below(3) as u32;
        }
        let at_most_once = self.has(Feature::AtMostOnce);
        let has_lost_retries = self.has(Feature::LostRetries) && !at_most_once;
        Conditions {
            queue_timeout_ms: self.duration_if(Feature::QueueTimeout),
            at_most_once,
            lost_retries: has_lost_retries.then(|| self.rng.below(3) as u32),
            needs,
            ..Conditions::default()
        }
    }

    /// Draws the step table of a workflow in the namespace `home`.
    fn steps(&mut self, home: &str, workflow: &Profile, is_one_off: bool) -> Bytes {
        const NAMES: [&str; 6] = ["s1", "s10", "S1", "s1.0", "s", "t"];
        let names = self.config.names;
        let mut steps = Vec::new();
        for (index, name) in NAMES.iter().enumerate().take(1 + self.rng.below(6) as usize) {
            let after = subset(self.rng, &NAMES[..index], (1, 2));
            let rule = if after.is_empty() { 0 } else { self.rng.below(4) as usize };
            let retain_ms = workflow.conditions().retain_ms;
            let profile = Profile {
                kind: pick(self.rng, &names.kinds).into(),
                queue: names.queue_for(self.rng, home).into(),
                retry: self.retry(),
                run_timeout_ms: workflow.run_timeout_ms,
                // Steps use only one key, so two workflows cannot wait for each other's keys.
                key: if self.rng.chance(1, 8) { names.keys[0] } else { "" }.into(),
                debounce: None,
                about: TaskMetadata::default(),
                conditions: Conditions { retain_ms, ..self.step_conditions(is_one_off) }.boxed(),
            };
            let priority = self.rng.below(10) as u8;
            let payload = format!("step {}", self.rng.below(1_000)).into();
            let work = StepTask { priority, profile, payload, reused_result: None };
            steps.push(WorkflowStep {
                name: (*name).into(),
                after,
                on_failure: OnFailure::ALL[rule],
                work,
            });
        }
        steps::table(&steps).expect("each step depends only on earlier ones")
    }
}

pub(super) fn draw_retention(rng: &mut Rng) -> u64 {
    pick(rng, &[KEEP_FOREVER, 3_600_000, 86_400_000])
}

pub(super) fn draw_tags(rng: &mut Rng) -> Vec<(Box<str>, Box<str>)> {
    let names = subset(rng, &["tenant", "tenant2"], (1, 5));
    names.into_iter().map(|name| (name, pick(rng, &["1", "10"]).into())).collect()
}

pub(super) fn draw_trace(rng: &mut Rng) -> TraceContext {
    let number = rng.next_u64() | 1;
    let parent = format!("00-{number:032x}-{number:016x}-01");
    TraceContext::parse(&parent, pick(rng, &["", "sim=1"])).expect("the trace id is not 0")
}
