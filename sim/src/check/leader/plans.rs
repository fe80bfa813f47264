//! Follows a leader's plans and its entries in flight. It derives when the leader must plan and
//! when it must not (P2.3), and when a new run may start in the command that creates it (P2.2).

use std::collections::VecDeque;
use std::time::Duration;

use dtask_core::effect::Effect;
use dtask_core::id::InstanceId;
use dtask_core::leader::dispatch::Pairing;
use dtask_core::leader::dispatch::observer::DispatchEvent;
use dtask_core::limits::{ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX};
use dtask_core::node::Node;
use dtask_core::spec::Profile;
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{ClassId, Command, Start, State, WaitEvent};
use dtask_core::time::{Instant, Timestamp};

use super::Turn;
use super::sessions::SessionModel;
use crate::check::ledger::{RecordKind, is_planned};
use crate::check::{Verdict, Violation, hold};

/// How long planning pauses after `apply` refused a plan for a lasting reason.
const BACKOFF: Duration = Duration::from_millis(100);
/// With more ready classes than this, the leader may need several plans to index them.
const CLASSES_INDEXED_AT_ONCE: usize = 1_000;
/// How far an entry of several commands can exceed its limit, which counts profiles by estimate.
const ENTRY_SLACK_BYTES: usize = 4 << 10;

/// The plans and entries of one leadership.
#[derive(Debug, Default)]
pub(super) struct Plans {
    /// The plans of the current turn. All have the same time and see the same state.
    observed: Vec<Observed>,
    /// The time of the latest plan before this turn.
    pub at: Timestamp,
    in_flight: VecDeque<InFlight>,
    /// The slots that were given to commands, in order, until the commands are applied.
    reservations: VecDeque<Reservation>,
    /// How many of them belong to commands that Raft has accepted.
    proposed: usize,
    backoff_until: Instant,
    /// Whether the entries proposed so far show the leader as behind with due times.
    is_behind: bool,
}

/// What the dispatcher reported of one plan.
#[derive(Debug, Default)]
struct Observed {
    at: Timestamp,
    /// Its starts and the classes that may begin, unless it planned only clients' work.
    paired: Option<(Vec<Pairing>, Vec<ClassId>)>,
    withholds_all: bool,
    /// How often it looked for a slot for a new run.
    searches: usize,
}

#[derive(Debug)]
struct InFlight {
    index: u64,
    since: Instant,
    is_planning: bool,
    queues_run: QueuesRun,
}

/// Whether a command makes a run ready without a slot, so that later runs must queue behind it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum QueuesRun {
    #[default]
    No,
    /// It does not, or that is unknown, but the leader may assume so.
    Maybe,
    Yes,
}

#[derive(Debug)]
struct Reservation {
    instance: InstanceId,
    slots: u32,
    index: u64,
}

/// The commands that were planned and proposed in one turn.
pub(super) struct Plan<'a> {
    pub at: Timestamp,
    pub commands: Vec<Command<'a>>,
    /// The starts and the classes that may begin, if the leader's own work was planned.
    pub paired: Option<(Vec<Pairing>, Vec<ClassId>)>,
    /// Whether Raft has accepted all entries of the plan.
    pub is_complete: bool,
    /// Whether the entries of earlier plans show the leader as behind with due times.
    pub was_behind: bool,
    /// The same, with the entries of this plan. A leader's own entry also ends such a period.
    pub is_behind: bool,
}

/// A run that a command creates.
struct NewRun {
    open: Option<InstanceId>,
    /// Whether it is ready at once, and needs nothing but a slot.
    needs_only_slot: bool,
    queues_run: QueuesRun,
}

impl Plans {
    pub(super) fn observe(&mut self, event: DispatchEvent<'_>) {
        if let DispatchEvent::Began { at, state, .. } = event {
            self.release(state);
            self.observed.push(Observed { at, ..Observed::default() });
        }
        let Some(plan) = self.observed.last_mut() else { return };
        let reservation = |instance, slots| Reservation { instance, slots, index: u64::MAX };
        match event {
            DispatchEvent::Paired { pairings, beginning, .. } => {
                self.reservations
                    .extend(pairings.iter().map(|it| reservation(it.instance, it.slots)));
                plan.paired = Some((pairings.to_vec(), beginning.to_vec()));
            }
            DispatchEvent::Reserved { instance, .. } => {
                self.reservations.extend(instance.map(|instance| reservation(instance, 1)));
                plan.searches += 1;
            }
            DispatchEvent::WithheldAll => plan.withholds_all = true,
            DispatchEvent::Began { .. } | DispatchEvent::WithheldForReady { .. } => {}
        }
    }

    fn release(&mut self, state: &State) {
        while self.reservations.pop_front_if(|it| it.index <= state.applied_index()).is_some() {
            self.proposed -= 1;
        }
    }

    /// The slots of a worker that commands in flight will take.
    pub(super) fn reserved(&self, instance: InstanceId) -> u32 {
        self.reservations.iter().filter(|it| it.instance == instance).map(|it| it.slots).sum()
    }

    pub(super) fn has_reservations(&self) -> bool {
        !self.reservations.is_empty()
    }

    /// When the oldest entry in flight was proposed.
    pub(super) fn in_flight_since(&self) -> Option<Instant> {
        self.in_flight.front().map(|entry| entry.since)
    }

    /// Checks the entries that the leader proposed in this turn. Returns its plan, if it made one.
    pub(super) fn end_turn<'a>(
        &mut self,
        node: &Node,
        sessions: &SessionModel,
        turn: &Turn<'a>,
    ) -> Result<Option<Plan<'a>>, Violation> {
        let (state, now) = (node.state(), turn.now.mono);
        self.release(state);
        while let Some(entry) = self.in_flight.pop_front_if(|it| it.index <= state.applied_index())
        {
            if turn.ledger.has_refused_plan(entry.index) {
                self.backoff_until = now + BACKOFF;
            }
        }
        let persists = turn.effects.iter().filter_map(|effect| match effect {
            Effect::Persist(persist) => Some(&persist.entries),
            _ => None,
        });
        let own = persists.flatten().filter(|it| it.term == node.consensus().term());
        let (mut fresh, mut commands, mut searches) = (0, Vec::new(), 0);
        let mut was_behind = self.is_behind;
        for entry in own.filter(|it| !it.conf_change) {
            let Ok(bytes) = EntryRef::parse(&entry.data) else { continue };
            let (size, count) = (entry.data.len(), bytes.len());
            let fits = size <= ENTRY_BYTES_MAX + ENTRY_SLACK_BYTES || count <= 2;
            hold!("B1", fits && count <= ENTRY_COMMANDS_MAX, "{count} commands have {size} bytes");
            // An entry that Raft refused at first was planned on an earlier state.
            let is_fresh = bytes.at() != self.at;
            let (index, queues_run) = (entry.index, QueuesRun::No);
            let mut own = InFlight { index, since: now, is_planning: false, queues_run };
            let ahead = self.in_flight.iter().map(|it| it.queues_run).max().unwrap_or_default();
            for command in bytes.commands().flatten() {
                own.is_planning |= is_planned(&command) || is_edit(&command);
                let run = new_run(&command, &bytes, state);
                self.s43_command_has_its_slot(&command, run.open, index)?;
                if let Command::Observe(entry) = &command {
                    self.is_behind = match entry.event {
                        WaitEvent::Overdue { is_behind } => is_behind,
                        WaitEvent::Leader { .. } => false,
                        WaitEvent::Line { .. } => self.is_behind,
                    };
                }
                if !is_fresh {
                    was_behind = self.is_behind;
                    own.queues_run = QueuesRun::Maybe;
                    continue;
                }
                let ahead = ahead.max(own.queues_run);
                hold!(
                    "L13",
                    run.open.is_none() || run.needs_only_slot && ahead < QueuesRun::Yes,
                    "{command:?} takes a slot, although it must queue or a run is ahead: {ahead:?}"
                );
                l13_no_due_timer_is_overtaken(run.open, bytes.at(), state, sessions, turn)?;
                searches += usize::from(run.needs_only_slot && ahead == QueuesRun::No);
                own.queues_run = own.queues_run.max(run.queues_run);
                commands.push(command);
            }
            fresh += usize::from(is_fresh);
            self.in_flight.push_back(own);
        }

        let observed = std::mem::take(&mut self.observed);
        let found: usize = observed.iter().map(|plan| plan.searches).sum();
        hold!("L6", found >= searches, "{searches} new runs could start at once, but {found} try");
        // The leader plans again in the same turn only once Raft has accepted all entries.
        let is_complete = observed.len() > 1;
        let Some(first) = observed.into_iter().next() else { return Ok(None) };
        // If the clock has not advanced, this plan's entries look like those of the previous one.
        if std::mem::replace(&mut self.at, first.at) == first.at {
            return Ok(None);
        }
        let mut earlier = self.in_flight.iter().rev().skip(fresh);
        let is_behind_plan = earlier.any(|entry| entry.is_planning);
        let update = commands.iter().find(|it| is_behind_plan && is_edit(it));
        hold!("S68", update.is_none(), "{update:?} is proposed while a plan is in flight");
        let must_wait = is_behind_plan || now < self.backoff_until;
        let plans = first.paired.is_some();
        hold!("S68", !(plans && must_wait), "the leader plans with {:?} ahead", self.in_flight);
        let has_cause =
            || turn.is_degraded || state.ready_class_ids().nth(CLASSES_INDEXED_AT_ONCE).is_some();
        let holds_back = first.withholds_all || !plans && !must_wait;
        hold!("L16", !holds_back || has_cause(), "the leader holds back its plan: {first:?}");
        let (Observed { at, paired, .. }, is_behind) = (first, self.is_behind);
        Ok(Some(Plan { at, commands, paired, is_complete, was_behind, is_behind }))
    }

    /// S43: commands name the workers that the dispatcher chose, in the same order.
    fn s43_command_has_its_slot(
        &mut self,
        command: &Command<'_>,
        open: Option<InstanceId>,
        index: u64,
    ) -> Verdict {
        let started = if let Command::Open(open) = command { Some(open.instance) } else { None };
        let Some(instance) = started.or(open) else { return Ok(()) };
        let next = self.reservations.get_mut(self.proposed);
        let chosen = next.as_ref().map(|it| it.instance);
        hold!("S43", chosen == Some(instance), "{command:?} has a slot of {chosen:?}");
        if let Some(next) = next {
            (next.index, self.proposed) = (index, self.proposed + 1);
        }
        Ok(())
    }
}

/// Whether a client's command waits with the plans, because each must see the other applied.
const fn is_edit(command: &Command<'_>) -> bool {
    match command {
        Command::Resume { resume_point: Some(point), .. } => !point.position.is_empty(),
        _ => matches!(command, Command::Update(_) | Command::SetCalendar(_)),
    }
}

fn new_run(command: &Command<'_>, entry: &EntryRef<'_>, state: &State) -> NewRun {
    // `may_queue` is for a run that the leader may count as queued although it is not.
    let run = |open: Option<InstanceId>, profile: Option<&Profile>, is_ready, may_queue| {
        let is_free = profile.is_some_and(|it| state.capacity_of(&it.queue) == u32::MAX);
        let queues_run = match open {
            None if is_ready && is_free => QueuesRun::Yes,
            None if may_queue => QueuesRun::Maybe,
            None | Some(_) => QueuesRun::No,
        };
        let needs_only_slot = is_ready && is_free && profile.is_some_and(Profile::is_plain);
        NewRun { open, needs_only_slot, queues_run }
    };
    let other = |queues_run| NewRun { open: None, needs_only_slot: false, queues_run };
    match command {
        Command::Create(create) => {
            let is_ready = match create.start {
                Start::Ready => true,
                Start::At(due) => due <= entry.at(),
                Start::Recurring { .. } => false,
            };
            let profile = is_ready.then(|| entry.profile(create.profile).ok()).flatten();
            run(create.open, profile.as_ref(), is_ready, false)
        }
        Command::Fire(fire) => {
            let is_prompt =
                state.recurrence(fire.target).is_some_and(|it| it.details.jitter_ms == 0);
            let starts = fire.skip.is_none() && is_prompt && state.would_start(fire.target);
            run(fire.open, state.profile_of(fire.target), fire.is_backfill || starts, true)
        }
        Command::Trigger { target, rerun } => {
            let starts = rerun.concurrent || state.would_start(*target);
            run(rerun.open, state.profile_of(*target), starts, true)
        }
        Command::Rerun { archived, rerun } => {
            run(rerun.open, entry.profile(archived.profile).ok().as_ref(), true, true)
        }
        Command::SendEvent(_)
        | Command::Resume { .. }
        | Command::Update(_)
        | Command::Limit { .. }
        | Command::SkipAhead
        | Command::SetQueuePause { pause: None, .. } => other(QueuesRun::Yes),
        Command::Revive { .. } | Command::SetQueuePause { .. } => other(QueuesRun::Maybe),
        _ => other(QueuesRun::No),
    }
}

/// L13: a new run takes no slot that a run could use which the same entry makes ready.
fn l13_no_due_timer_is_overtaken(
    open: Option<InstanceId>,
    at: Timestamp,
    state: &State,
    sessions: &SessionModel,
    turn: &Turn<'_>,
) -> Verdict {
    let has_timers = turn.is_current && state.next_wake().is_some_and(|due| due <= at);
    let Some((_, worker)) = open.filter(|_| has_timers).and_then(|it| sessions.of(it)) else {
        return Ok(());
    };
    let ledger = turn.ledger;
    let waking = ledger.unfinished().find(|(_, run)| {
        matches!(run.kind, RecordKind::OneOff)
            && run.open.is_none()
            && ledger.at() < run.not_before
            && run.due_by <= at
            && worker.serves(&run.profile.queue, &run.profile.kind)
            && ledger.may_start(run)
    });
    hold!("L13", waking.is_none(), "a new run takes a slot at {at}, before {waking:?}");
    Ok(())
}
