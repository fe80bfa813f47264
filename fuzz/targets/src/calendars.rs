//! Generates changes of calendars, the positions of their schedules, and sessions from fuzzer
//! bytes, including ones that no correct leader proposes.

use arbitrary::{Arbitrary as _, Result, Unstructured};
use dtask_core::grant::{FormerSecret, Session, SessionKind};
use dtask_core::spec::calendars::{
    Calendar, CalendarFires, CalendarRule, ClosedDate, ClosedWindow, Lane, OnClosed, Position,
};
use dtask_core::spec::schedule::ParsedRule;
use dtask_core::spec::{ExcludedDate, RecurrenceRule};
use dtask_core::state::{CalendarStep, Command, Reschedule, SetCalendar, Start, State};
use dtask_core::time::Timestamp;

use crate::commands::{self, record, time, word};

const NAMES: [&str; 3] = ["a", "b", "team/a"];

/// A command for a calendar, or any other one, usually with the parts that level 3 adds to it.
pub(crate) fn command<'a>(
    u: &mut Unstructured<'_>,
    state: &State,
    payload: &'a [u8],
) -> Result<Command<'a>> {
    let mut command = match u.int_in_range(0..=7)? {
        0 | 1 => Command::SetCalendar(Box::new(change(u)?)),
        2 => {
            let target = record(u, state)?;
            let from = state.due_time(target, Timestamp::MAX).unwrap_or_default();
            let (revision, to, position) = (state.revision_of(target), time(u)?, position(u)?);
            let hold = (from == to).then(|| "held".into());
            Command::Reschedule(Reschedule { target, revision, from, to, position, hold })
        }
        _ => commands::command(u, state, payload)?,
    };
    match &mut command {
        _ if u.ratio(1, 4)? => {}
        Command::Create(create) => name_calendars(u, state, &mut create.start)?,
        Command::Update(update) => name_calendars(u, state, &mut update.start)?,
        Command::Resume { resume_point: Some(point), .. } => point.position = position(u)?,
        Command::Fire(fire) => {
            let (position, closure, moved) = (position(u)?, word(u)?.into(), word(u)?.into());
            fire.calendar = Some(Box::new(CalendarStep { position, closure, moved }));
        }
        Command::SetGrant { grant: Some(grant), .. } if u.ratio(1, 4)? => {
            grant.former = vec![FormerSecret { hash: [grant.hash[0] ^ 1; 32], until: time(u)? }];
        }
        Command::SetGrant { name, grant: Some(grant) } => {
            *name = *u.choose(&["a#1", "a#2", "b#1", "a"])?;
            let (kind, subject) =
                (*u.choose(&SessionKind::ALL)?, (*u.choose(&["a", "b", ""])?).into());
            let parent = *u.choose(&[None, Some([0; 32]), Some([1; 32])])?;
            grant.session = Some(Box::new(Session { kind, subject, parent }));
            grant.expires_at = u.ratio(7, 8)?.then_some(time(u)?);
        }
        _ => {}
    }
    Ok(command)
}

fn change(u: &mut Unstructured<'_>) -> Result<SetCalendar> {
    let (mut dates, mut windows) = (Vec::new(), Vec::new());
    for _ in 0..u.int_in_range(0..=3)? {
        let (year, month) = (*u.choose(&[0, 1970, u16::MAX])?, *u.choose(&[1, 1, 2, 0, 13])?);
        let date = ExcludedDate { year, month, day: u.int_in_range(0..=32)? };
        dates.push(ClosedDate { date, name: word(u)?.into() });
    }
    for _ in 0..u.int_in_range(0..=2)? {
        windows.push(ClosedWindow { from: time(u)?, until: time(u)?, name: word(u)?.into() });
    }
    let mut calendar = Calendar::new(u.arbitrary()?, dates, windows);
    calendar.covers_until = calendar.dates().first().map(|it| it.date);
    let (name, revision) =
        ((*u.choose(&NAMES)?).into(), *u.choose(&[None, None, Some(0), Some(1)])?);
    Ok(SetCalendar { name, calendar: u.ratio(3, 4)?.then_some(calendar), revision })
}

fn position(u: &mut Unstructured<'_>) -> Result<Position> {
    let mut lanes = Vec::new();
    for _ in 0..u.int_in_range(0..=2)? {
        let second = *u.choose(&[60, 120, 86_399])?;
        let done = *u.choose(&[-1, 0, 40, i32::MIN, i32::MAX])?;
        let shared_after = (second == 120).then(|| done.wrapping_sub(3));
        lanes.push(Lane { second, done, at: u.ratio(7, 8)?.then_some(time(u)?), shared_after });
    }
    Ok(Position(lanes))
}

/// Makes a schedule name a calendar, and checks that a leader could continue from its position.
fn name_calendars(u: &mut Unstructured<'_>, state: &State, start: &mut Start) -> Result<()> {
    let Start::Recurring { recurrence, next, position: own } = start else { return Ok(()) };
    if let RecurrenceRule::Cron { expr, .. } = &mut recurrence.rule {
        *expr = (*u.choose(&["1,2 0 * * *", "1 0 31 * *"])?).into();
    }
    recurrence.details.calendar = Some(Box::new(CalendarRule {
        names: vec![(*u.choose(&NAMES)?).into()],
        on_closed: *u.choose(&[OnClosed::Skip, OnClosed::Next, OnClosed::Previous])?,
        business_day: *u.choose(&[None, None, Some(1), Some(-1), Some(0), Some(i32::MIN)])?,
    }));
    *own = position(u)?;
    let rule = ParsedRule::new(&recurrence.rule).ok();
    let fires = rule.and_then(|rule| CalendarFires::new(recurrence, &rule, state.calendars()));
    if let Some((fires, next)) = fires.zip(*next).filter(|_| bool::arbitrary(u).unwrap_or(false)) {
        let times = fires.resumed(next, own).replan(state.at(), None).map(|fire| fire.at);
        assert!(times.take(3).is_sorted_by(|a, b| a < b), "S15: fire times increase");
    }
    Ok(())
}

/// A change that creates the calendar `name`, with one entry of each kind.
pub(crate) fn example(name: &str) -> Command<'static> {
    let date = ClosedDate { date: ExcludedDate { year: 0, month: 12, day: 25 }, name: "a".into() };
    let (from, until) = (Timestamp::from_seconds(2_000), Timestamp::from_seconds(3_000));
    let window = ClosedWindow { from, until, name: "b".into() };
    let calendar = Some(Calendar::new(0x1f, vec![date], vec![window]));
    Command::SetCalendar(Box::new(SetCalendar { name: name.into(), calendar, revision: Some(0) }))
}
