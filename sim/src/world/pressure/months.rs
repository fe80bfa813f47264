//! Schedules with calendars over 3 months that include a daylight saving change. The clock jumps
//! from one fire time or random change to the next, and the node is sometimes down for days.

use std::time::Duration;

use dtask_core::api::{BackfillRange, ExpectedVersion, Mutation};
use dtask_core::rng::Rng;
use dtask_core::spec::calendars::{Calendar, CalendarRuleDraft, ClosedWindow, OnClosed};
use dtask_core::spec::{DstFold, Misfire, NewTask, Overlap, TaskDraft};
use dtask_core::state::{MissedFires, SetCalendar};
use dtask_core::time::Timestamp;

use super::rig::{Rig, STEP, task};
use crate::check::calendar::{AUTUMN, DAY, HOUR, Month, SPRING};
use crate::check::{Verdict, hold};
use crate::world::calendars::{POLICIES, draw_date};
use crate::world::config::log_uniform;
use crate::world::names::pick;

const DAYS: i64 = 90;
const IDS: [&str; 3] = ["a", "b", "c"];
const NAMES: [&str; 2] = ["bank", "freeze"];
/// The most turns that the node gets to handle everything that is due.
const TURNS_MAX: u32 = 1_000;

/// The fields of a schedule that decide its fire times.
#[derive(Clone, Debug, Default)]
struct Spec {
    times: &'static str,
    days: &'static str,
    zone: &'static str,
    fold: Option<DstFold>,
    names: Vec<String>,
    on_closed: Option<OnClosed>,
    business_day: Option<i32>,
    starts_at: Option<Timestamp>,
    ends_at: Option<Timestamp>,
    misfire: Option<Misfire>,
}

impl Spec {
    const FIELDS: u64 = 9;

    fn draw(rng: &mut Rng, now: Timestamp) -> Self {
        let mut spec = Self::default();
        (0..Self::FIELDS).for_each(|field| spec.change(rng, field, now));
        spec
    }

    fn change(&mut self, rng: &mut Rng, field: u64, now: Timestamp) {
        let within = |rng: &mut Rng, days: u64| now.plus_micros(rng.below(days * 24) as i64 * HOUR);
        match field {
            // Paris skips and repeats the times from 02:00 to 03:00.
            0 => self.times = pick(rng, &["0 9", "0 9", "0 9,17", "30 2", "15,45 2", "0 0,23"]),
            1 => {
                self.days = pick(
                    rng,
                    &[
                        "* * *",
                        "* * *",
                        "* * mon-fri",
                        "* * fri",
                        "* * sat",
                        "1,15,25,31 * *",
                        "* 3,4,10,11 *",
                    ],
                )
            }
            2 => self.zone = pick(rng, &["Europe/Paris", "Europe/Paris", "UTC"]),
            3 => self.fold = pick(rng, &[None, Some(DstFold::Second)]),
            4 => {
                let names = pick::<&[&str]>(rng, &[&NAMES[..1], &NAMES[1..], &NAMES]);
                self.names = names.iter().map(ToString::to_string).collect();
            }
            5 => self.on_closed = Some(pick(rng, &POLICIES)),
            6 => {
                self.business_day =
                    rng.chance(1, 3).then(|| pick(rng, &[1, 3, 10, 22, -1, -2, -23]))
            }
            7 => {
                self.starts_at = rng.chance(1, 6).then(|| within(rng, 6));
                self.ends_at = rng.chance(1, 6).then(|| within(rng, 20).plus_micros(6 * DAY));
            }
            _ => {
                self.misfire =
                    Some(pick(rng, &[Misfire::Skip, Misfire::FireOnce, Misfire::FireAll]))
            }
        }
    }

    fn task(&self, id: &str) -> NewTask {
        let Self { on_closed, business_day, starts_at, ends_at, misfire, .. } = *self;
        let has_whole_months = self.days.starts_with('*') && self.days.ends_with('*');
        let days = if business_day.is_none() || has_whole_months { self.days } else { "* * *" };
        // The simulator's timetable, which has the fire times that never move, knows only weekdays.
        let moves = on_closed != Some(OnClosed::Skip) || business_day.is_some();
        let days = if moves || days.starts_with("* * ") { days } else { "* * *" };
        let cron = format!("{} {days}", self.times);
        let draft = TaskDraft {
            cron: Some(&cron),
            timezone: Some(self.zone),
            dst_fold: self.fold,
            calendar: CalendarRuleDraft { names: &self.names, on_closed, business_day },
            starts_at,
            ends_at,
            misfire,
            catch_up_ms: Some(5 * DAY / 1_000),
            // There is no worker, so each run replaces the previous one.
            overlap: Some(Overlap::BufferLatest),
            ..TaskDraft::default()
        };
        task(id, draft)
    }
}

/// Runs the months of one seed. The ledger checks S126 to S128 for every command.
pub fn run(seed: u64) -> Verdict {
    let rng = &mut Rng::new(seed).fork("months");
    let start =
        Timestamp::from_micros(pick(rng, &[SPRING, AUTUMN]) - rng.range(20, 60) as i64 * DAY);
    let rig = &mut Rig::start_at(start, |_| {})?;
    for name in NAMES {
        set_calendar(rig, name, Some(Calendar::new(0x1f, Vec::new(), Vec::new())));
    }
    let mut specs = IDS.map(|_| Spec::draw(rng, start));
    while rig.now.wall < start.plus_micros(DAYS * DAY) {
        l24_leader_catches_up(rig)?;
        let next = rig.chain.ledger().fire_times().map(|it| it.1.since(rig.now.wall)).min();
        let pause = Duration::from_secs(log_uniform(rng, 3_600, 2 * 86_400));
        match next.filter(|next| *next < pause) {
            _ if rng.chance(1, 50) => {
                rig.restart(4 * pause);
                continue;
            }
            Some(next) => rig.turn(next)?,
            None => rig.turn(pause)?,
        }
        // Changes meet each other and the due fire times in one turn, or in flight.
        rig.sync_turns = rng.below(3);
        while rng.chance(1, 2) {
            change(rig, rng, &mut specs);
            if rng.chance(1, 2) {
                rig.turn(STEP)?;
            }
        }
        if rng.chance(1, 100) {
            rig.turn(STEP)?;
            rig.restart(STEP);
        }
    }
    l24_leader_catches_up(rig)
}

/// L24, L33 and L16: the leader brings every plan in line with the calendars, and leaves nothing due.
fn l24_leader_catches_up(rig: &mut Rig) -> Verdict {
    let mut idle = 0;
    for _ in 0..TURNS_MAX {
        let before = rig.chain.len();
        rig.observe(1, STEP)?;
        idle = if rig.is_idle() && rig.chain.len() == before { idle + 1 } else { 0 };
        if idle == 2 {
            break;
        }
    }
    hold!("B4", idle == 2, "the leader does not stop proposing at {}", rig.now.wall);
    let (ledger, now) = (rig.chain.ledger(), rig.now.wall.plus_micros(-(STEP.as_micros() as i64)));
    let outdated = Vec::from_iter(ledger.outdated_plans(now));
    hold!("L24", outdated.is_empty(), "{outdated:?} do not follow their calendars at {now}");
    let held = ledger.needless_holds(rig.now.wall).next();
    hold!("L33", held.is_none(), "{held:?} is still held at {now}");
    let due = ledger.fire_times().find(|it| it.1 < now);
    hold!("L16", due.is_none(), "{due:?} is still due at {now}");
    Ok(())
}

fn set_calendar(rig: &mut Rig, name: &str, calendar: Option<Calendar>) {
    let change = SetCalendar { name: name.into(), calendar, revision: None };
    rig.mutate(Mutation::SetCalendar(Box::new(change)));
}

/// Sends one request.
fn change(rig: &mut Rig, rng: &mut Rng, specs: &mut [Spec]) {
    let (now, number, name) =
        (rig.now.wall, rng.below(IDS.len() as u64) as usize, pick(rng, &NAMES));
    let (id, spec): (Box<str>, _) = (IDS[number].into(), &mut specs[number]);
    let ledger = rig.chain.ledger();
    let own = ledger.find(&id).map(|it| it.1).filter(|it| !it.deleted);
    let is_stopped = own.is_some_and(|it| it.paused.is_some() || it.cancelled);
    let mutation = match rng.below(32) {
        _ if own.is_none() && rng.chance(1, 2) => {
            *spec = Spec::draw(rng, now);
            return rig.submit([spec.task(&id)]);
        }
        _ if ledger.queue_paused_at("").is_some() && rng.chance(1, 3) => {
            let resume = Mutation::SetQueuePause { queue: "".into(), pause: None };
            pick(rng, &[resume, Mutation::SkipAhead])
        }
        0 => return set_calendar(rig, name, None),
        1..=12 => {
            let calendar =
                edit_calendar(rng, rig.state().calendars().get(name).map(|it| &it.calendar), now);
            return set_calendar(rig, name, Some(calendar));
        }
        13..=22 => {
            for _ in 0..rng.range(1, 2) {
                let field = rng.below(Spec::FIELDS);
                spec.change(rng, field, now);
            }
            Mutation::Update {
                task: Box::new(spec.task(&id)),
                expected: ExpectedVersion::default(),
            }
        }
        _ if is_stopped && rng.chance(3, 4) => Mutation::Resume {
            id,
            missed: pick(rng, &[MissedFires::Skip, MissedFires::Run]),
            past: None,
        },
        _ if own.is_some_and(|it| it.done.is_some()) => {
            Mutation::Delete { id, cancel: true, past: None }
        }
        23..=26 => Mutation::Pause { id, note: "".into() },
        27 | 28 => Mutation::Cancel { id, run: None, request: None, retry: false },
        29 => Mutation::SetQueuePause { queue: "".into(), pause: Some("".into()) },
        30 => Mutation::Delete { id, cancel: true, past: None },
        _ => {
            let from = now.plus_micros(-8 * DAY);
            let range = Some(BackfillRange { from, to: now, parallel: 100, dry_run: false });
            Mutation::Backfill { id, range, request: None, retry: false }
        }
    };
    rig.mutate(mutation);
}

/// Closes or reopens days and windows around `now`, and sometimes lets the dates run out.
fn edit_calendar(rng: &mut Rng, old: Option<&Calendar>, now: Timestamp) -> Calendar {
    let (mut weekdays, mut dates, mut windows) = old.map_or((0x1f, Vec::new(), Vec::new()), |it| {
        (it.weekdays, it.dates().to_vec(), it.windows().to_vec())
    });
    let day = now.as_micros() / DAY + rng.below(8) as i64 - 2;
    match rng.below(16) {
        0..=3 => weekdays = pick(rng, &[0x1f, 0x1f, 0x3f, 0x7f, 0x7f, 0x4f]),
        4..=8 => dates.extend((day..day + pick(rng, &[1, 1, 2, 4])).map(|day| draw_date(rng, day))),
        9..=11 => {
            let from = Timestamp::from_micros(day * DAY + rng.below(24) as i64 * HOUR);
            let until = from.plus_micros(log_uniform(rng, 1, 100) as i64 * HOUR);
            windows.push(ClosedWindow { from, until, name: "".into() });
        }
        // A fire time at one end of this window finds no open day that is near enough.
        12 if rng.chance(1, 4) => {
            let from = now.plus_micros(pick(rng, &[-108, 2]) * DAY);
            windows.push(ClosedWindow {
                from,
                until: from.plus_micros(110 * DAY),
                name: "".into(),
            });
        }
        12 | 13 => windows.clear(),
        _ => dates.retain(|_| rng.chance(1, 3)),
    }
    let mut calendar = Calendar::new(weekdays, dates, windows);
    calendar.covers_until = rng.chance(1, 6).then(|| Month::of(day).date(day));
    calendar
}
