//! Callers who change, pause and resume tasks, and who let queues and the whole cluster stand still
//! for a while, beside those who submit.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dtask_core::ask::{Rejection, Reply, Request, Seen, Stretch};
use dtask_core::id::Serial;
use dtask_core::pass::Asker;
use dtask_core::rng::Rng;
use dtask_core::spec::{Misfire, NewTask, Overlap, Rate, Schedule};
use dtask_core::state::{Becomes, Missed, NewLimits};
use dtask_core::time::Timestamp;

use super::World;
use super::call::Call;
use super::client::{Purpose, draw_details, draw_recurrence, draw_rule};
use super::config::{Profile as Bias, around, log_uniform, maybe};
use super::event::Event;
use super::worker::{KEYS, KINDS, QUEUES};

/// Tries of a change before its caller forgets it; what was paused is resumed at the healing.
const TRIES_MAX: u32 = 30;
/// What goes on at once, when everybody is to go on.
const RESUMED_AT_ONCE: usize = 16;
/// Newest tasks that callers still think of.
const FRESH: usize = 6;

/// No limit.
const LIFTED: NewLimits =
    NewLimits { concurrency: Becomes::Lifted, rate: Becomes::Lifted, per_key: Becomes::Is(1) };

/// What comes next.
#[derive(Clone, Debug)]
pub enum Change {
    /// Somebody changes a task.
    Edit,
    /// Somebody pauses a task, for a while.
    Pause,
    /// Somebody pauses a queue or the cluster, for a while.
    Valve,
    /// Somebody makes up for fire times of the past.
    Backfill,
    /// Somebody limits a queue, for a while.
    Limit,
    /// Somebody makes a pass, or takes one back.
    Pass,
    /// A client reads or changes the cluster's settings.
    Settings,
    /// Something is asked for, after so many tries.
    Ask(Box<Request>, u32),
}

/// Those who change what exists; each kind of change with even odds.
#[derive(Debug)]
pub struct Editors {
    rng: Rng,
    /// Mean time between two edits, two pauses of tasks, two of queues; zero is never.
    edit_every: u64,
    pause_every: u64,
    valve_every: u64,
    backfill_every: u64,
    limit_every: u64,
    pass_every: u64,
    settings_every: u64,
    settings: Rng,
    /// Says whether a cluster that goes on skips what it has missed.
    skips: Rng,
    /// What passes are drawn from.
    pub(super) passes: Rng,
    /// Everybody who ever had one.
    pub(super) holders: Vec<Arc<Asker>>,
    /// The longest pause.
    pause_max: u64,
    /// Tasks that are paused at the healing stay so, and count as late nowhere.
    leaves_tasks: bool,
    made: u64,
    /// What tasks were last asked to become.
    asked: BTreeMap<Box<str>, NewTask>,
}

impl Editors {
    /// Draws what they do in a seed.
    pub fn draw(mut rng: Rng, bias: Bias) -> Self {
        let mut limits = rng.fork("limits");
        let limit_every =
            if bias == Bias::Calm { 0 } else { maybe(&mut limits, 1_000_000, 20_000_000) };
        let mut passes = rng.fork("passes");
        let pass_every = maybe(&mut passes, 300_000, 10_000_000);
        let mut settings = rng.fork("settings");
        let settings_every =
            if bias == Bias::Calm { 0 } else { maybe(&mut settings, 1_000_000, 15_000_000) };
        let mut every = |low, high| if bias == Bias::Calm { 0 } else { maybe(&mut rng, low, high) };
        Self {
            edit_every: every(50_000, 3_000_000),
            pause_every: every(200_000, 10_000_000),
            valve_every: every(3_000_000, 40_000_000),
            backfill_every: every(500_000, 20_000_000),
            limit_every,
            pass_every,
            settings_every,
            settings,
            passes,
            holders: Vec::new(),
            pause_max: log_uniform(&mut rng, 100_000, 15_000_000),
            leaves_tasks: rng.chance(1, 2),
            skips: rng.fork("skips"),
            rng,
            made: 0,
            asked: BTreeMap::new(),
        }
    }

    /// Limits for a queue: mostly tight ones.
    fn limits(&mut self) -> NewLimits {
        let rng = &mut self.rng;
        let mut new = NewLimits::default();
        if rng.chance(2, 3) {
            new.concurrency = Becomes::Is(1 + rng.below(4) as u32);
        }
        if rng.chance(1, 2) {
            let (starts, period_ms) = (1 + rng.below(50) as u32, log_uniform(rng, 100, 10_000));
            new.rate = Becomes::Is(Rate { starts, period_ms });
        }
        if rng.chance(1, 2) {
            new.per_key = [Becomes::Lifted, Becomes::Is(2), Becomes::Is(3)][rng.below(3) as usize];
        }
        new
    }

    /// Another spec for a task; now and then the one that it has.
    fn edit(&mut self, mut task: NewTask, wall: i64, payload_max: u64) -> NewTask {
        let rng = &mut self.rng;
        self.made += 1;
        if rng.chance(1, 8) {
            return task;
        }
        if rng.chance(2, 3) {
            let size = log_uniform(rng, 1, payload_max) as usize;
            let text = format!("edit {}{:size$}", self.made, "");
            task.payload = Bytes::from(text.into_bytes());
        }
        if rng.chance(1, 4) {
            task.profile.kind = KINDS[rng.below(3) as usize].into();
        }
        if rng.chance(1, 4) {
            task.profile.queue = QUEUES[rng.below(2) as usize].into();
        }
        if rng.chance(1, 4) {
            task.profile.retry.max_retries = rng.below(4) as u16;
            task.profile.run_timeout_ms = log_uniform(rng, 500, 30_000);
        }
        if rng.chance(1, 4) {
            task.priority = rng.below(10) as u8;
        }
        if rng.chance(1, 8) {
            task.profile.key = KEYS[rng.below(3) as usize].into();
            task.profile.debounce = task.profile.debounce.filter(|_| !task.profile.key.is_empty());
        }
        if rng.chance(1, 8) {
            task.name = format!("name {}", self.made).into();
        }
        match &mut task.schedule {
            Schedule::Recurring(recurrence) => {
                if rng.chance(1, 3) {
                    recurrence.rule = draw_rule(rng, wall);
                    recurrence.details = draw_details(rng, &recurrence.rule, wall);
                }
                if rng.chance(1, 4) {
                    let other = draw_recurrence(rng, recurrence.rule.clone(), wall);
                    **recurrence = other;
                } else if rng.chance(1, 8) {
                    (recurrence.misfire, recurrence.overlap) = (Misfire::FireOnce, Overlap::Allow);
                }
            }
            Schedule::Now | Schedule::At(_) => {
                if rng.chance(1, 3) {
                    let late = rng.below(20_000_000) as i64 - 2_000_000;
                    task.schedule = Schedule::At(Timestamp::from_micros(wall + late));
                } else if rng.chance(1, 30) {
                    // It cannot become that.
                    let rule = draw_rule(rng, wall);
                    task.schedule = Schedule::Recurring(Box::new(draw_recurrence(rng, rule, wall)));
                }
            }
        }
        task
    }
}

impl World {
    /// Schedules the first change of each kind.
    pub(super) fn editors_begin(&mut self) {
        let changes = [Change::Edit, Change::Pause, Change::Valve, Change::Backfill, Change::Limit];
        for change in changes.into_iter().chain([Change::Pass, Change::Settings]) {
            self.change_later(change);
        }
    }

    fn change_later(&mut self, change: Change) {
        let editors = &mut self.editors;
        let (every, rng) = match change {
            Change::Edit => (editors.edit_every, &mut editors.rng),
            Change::Pause => (editors.pause_every, &mut editors.rng),
            Change::Valve => (editors.valve_every, &mut editors.rng),
            Change::Backfill => (editors.backfill_every, &mut editors.rng),
            Change::Limit => (editors.limit_every, &mut editors.rng),
            Change::Pass => (editors.pass_every, &mut editors.passes),
            Change::Settings => (editors.settings_every, &mut editors.settings),
            Change::Ask(..) => return,
        };
        if every > 0 {
            let at = self.at + 1 + around(rng, every);
            self.agenda.push(at, Event::Change(change));
        }
    }

    /// A change comes.
    pub(super) fn change(&mut self, change: Change) {
        if self.healed {
            return;
        }
        self.change_later(change.clone());
        match change {
            Change::Edit => self.somebody_edits(),
            Change::Pause => {
                let Some(NewTask { id, schedule, .. }) = self.draw_known() else { return };
                let rng = &mut self.editors.rng;
                let missed = if rng.chance(1, 2) { Missed::Skip } else { Missed::Run };
                let resume = Request::Resume { id: id.clone(), missed, past: None };
                // A resume also revives a schedule that was cancelled by mistake.
                let stop = match matches!(schedule, Schedule::Recurring(_)) && rng.chance(1, 3) {
                    true => Request::Cancel { id, run: None, request: None, retry: false },
                    false => Request::Pause { id, note: "to look at it".into() },
                };
                self.for_a_while(stop, resume);
            }
            Change::Valve => {
                let place = self.editors.rng.below(3) as usize;
                let queue: Box<str> = [QUEUES[0], QUEUES[1], ""][place].into();
                let open = match queue.is_empty() && self.editors.skips.chance(1, 2) {
                    true => Request::SkipAhead,
                    false => Request::Valve { queue: queue.clone(), pause: None },
                };
                self.for_a_while(Request::Valve { queue, pause: Some("".into()) }, open);
            }
            Change::Backfill => self.somebody_backfills(),
            Change::Limit => {
                let queue: Box<str> = QUEUES[self.editors.rng.below(2) as usize].into();
                let new = self.editors.limits();
                let lift = Request::Limit { queue: queue.clone(), new: LIFTED };
                self.for_a_while(Request::Limit { queue, new }, lift);
            }
            Change::Pass => {
                let request = self.draw_pass();
                self.ask_for_change(request, 0);
            }
            Change::Settings => {
                let request = super::settings::draw_request(&mut self.editors.settings);
                self.ask_for_change(request, 0);
            }
            Change::Ask(request, tries) => self.ask_for_change(*request, tries),
        }
    }

    /// Fire times of the last minute; now and then it is stopped on the way.
    fn somebody_backfills(&mut self) {
        let Some(NewTask { id, .. }) = self.draw_known() else { return };
        let wall = self.true_wall();
        let rng = &mut self.editors.rng;
        let from = Timestamp::from_micros(wall - rng.below(60_000_000) as i64);
        let to = if rng.chance(1, 2) { Timestamp::MAX } else { from.plus_micros(10_000_000) };
        let range = Stretch { from, to, parallel: 1 + rng.below(3) as u32, dry_run: false };
        let range = (!rng.chance(1, 6)).then_some(range);
        let request = Request::Backfill { id, range, request: None, retry: false };
        self.ask_for_change(request, 0);
    }

    /// Asks for something, and later for its end.
    fn for_a_while(&mut self, begin: Request, end: Request) {
        let long = log_uniform(&mut self.editors.rng, 10_000, self.editors.pause_max);
        self.agenda.push(self.at + long, Event::Change(Change::Ask(Box::new(end), 0)));
        self.ask_for_change(begin, 0);
        if self.editors.rng.chance(1, 4) {
            let at = self.at + 1 + self.editors.rng.below(long);
            let look = Request::Queues { stale: self.editors.rng.chance(1, 4) };
            self.agenda.push(at, Event::Change(Change::Ask(Box::new(look), 0)));
        }
    }

    /// A task that a client knows: most often one of its newest, or one that recurs.
    fn draw_known(&mut self) -> Option<NewTask> {
        let client = self.editors.rng.below(self.config.load.clients as u64) as usize;
        let (known, rng) = (&self.clients[client].known, &mut self.editors.rng);
        let recurs = |task: &&NewTask| matches!(task.schedule, Schedule::Recurring(_));
        let recurring: Vec<&NewTask> = known.iter().filter(recurs).collect();
        if !recurring.is_empty() && rng.chance(1, 2) {
            return Some(recurring[rng.below(recurring.len() as u64) as usize].clone());
        }
        let newest = if rng.chance(3, 4) { known.len().saturating_sub(FRESH) } else { 0 };
        let among = &known[newest..];
        among.get(rng.below(among.len().max(1) as u64) as usize).cloned()
    }

    /// Somebody has looked at a task, perhaps a while ago, and gives it another spec; perhaps another
    /// one has looked as well.
    fn somebody_edits(&mut self) {
        let Some(task) = self.draw_known() else { return };
        let found = self.chain.ledger().find(&task.id);
        let (serial, newest) = found.map_or((0, 1), |(serial, task)| (serial, task.revision));
        let rng = &mut self.editors.rng;
        let revision = match rng.below(8) {
            0 | 1 => None,
            2 => Some(newest.saturating_sub(1).max(1)),
            _ => Some(newest),
        };
        let serial = rng.chance(1, 2).then_some(Serial(serial));
        let seen = Seen { serial, revision };
        let callers = if rng.chance(1, 4) { 2 } else { 1 };
        let latest = self.editors.asked.get(&task.id).filter(|_| self.editors.rng.chance(2, 3));
        let base = latest.cloned().unwrap_or(task);
        for _ in 0..callers {
            let (wall, most) = (self.true_wall(), self.config.load.payload_max);
            let task = self.editors.edit(base.clone(), wall, most);
            self.promises.invoked(&task);
            self.editors.asked.insert(task.id.clone(), task.clone());
            self.ask_for_change(Request::Update { task: Box::new(task), seen }, 0);
        }
    }

    fn ask_for_change(&mut self, request: Request, tries: u32) {
        let node = self.editors.rng.below(self.nodes.len() as u64) as usize;
        let patience = log_uniform(&mut self.editors.rng, 200_000, 8_000_000);
        let (client, purpose, asked_at) = (0, Purpose::Change, self.at);
        let by = if self.healed { None } else { self.editors.draw_caller() };
        let call =
            Call { client, purpose, request, node, via: None, tries, looks: 0, by, asked_at };
        self.call(call, Some(patience));
    }

    /// An answer, or none: what may not have been done is asked for again.
    pub(super) fn change_answered(&mut self, call: Call, reply: Option<&Reply>) {
        let again = match reply {
            None => true,
            Some(Reply::Rejected(rejection)) => matches!(
                rejection,
                Rejection::NoLeader
                    | Rejection::NotLeader { .. }
                    | Rejection::OutcomeUnknown
                    | Rejection::Unavailable { .. }
                    | Rejection::Full { .. }
            ),
            Some(_) => false,
        };
        if again && call.tries < TRIES_MAX {
            let at = self.at + 1 + self.editors.rng.below(500_000);
            let change = Change::Ask(Box::new(call.request), call.tries + 1);
            self.agenda.push(at, Event::Change(change));
        }
    }

    /// After the healing everybody goes on, but for tasks in seeds that leave them: whatever is paused
    /// by the log is resumed, until nothing is.
    pub(super) fn everybody_goes_on(&mut self) {
        let Some(leader) = self.nodes.iter().position(|node| node.leads_since.is_some()) else {
            return;
        };
        let ledger = self.chain.ledger();
        let valves =
            ledger.valves().map(|queue| Request::Valve { queue: queue.into(), pause: None });
        let tasks = ledger.paused().filter(|task| !self.editors.leaves_tasks && !task.deleted);
        let missed = if self.core.len() == 1 { Missed::Run } else { Missed::Skip };
        let tasks = tasks.map(|task| Request::Resume { id: task.id.clone(), missed, past: None });
        let limits = ledger.limited();
        let limits = limits.map(|queue| Request::Limit { queue: queue.into(), new: LIFTED });
        let requests: Vec<Request> =
            valves.chain(limits).chain(tasks).take(RESUMED_AT_ONCE).collect();
        for request in requests {
            self.aside(leader, request);
        }
    }

    /// Whether nothing is left to go on.
    pub(super) fn everybody_has_gone_on(&self) -> bool {
        let ledger = self.chain.ledger();
        let tasks = self.editors.leaves_tasks || ledger.paused().all(|task| task.deleted);
        tasks && ledger.valves().next().is_none() && ledger.limited().next().is_none()
    }
}
