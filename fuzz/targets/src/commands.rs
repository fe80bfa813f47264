//! Generates log commands from fuzzer bytes. Most name records and attempts that exist, and numbers
//! and times cover their whole range.

use arbitrary::{Arbitrary as _, Result, Unstructured};
use dtask_core::grant::{Role, TokenGrant};
use dtask_core::id::{InstanceId, NodeId, RecordRef, RunNumber, Serial, Slot, Token};
use dtask_core::member::{FeatureLevels, LEVEL_1, LEVEL_3};
use dtask_core::spec::draft::keywords;
use dtask_core::spec::{
    AttemptOutcome, Backoff, DstFold, DstGap, Misfire, Profile, Rate, Recurrence, RecurrenceRule,
    RetryPolicy, ScheduleDetails, TaskMetadata,
};
use dtask_core::state::{
    Close, Command, Create, Fire, LimitsPatch, LineDetail, LineReason, Open, Patch, RequestId,
    Rerun, RerunKind, ResumePoint, SkippedFires, SlotHolder, Start, State, Update, WaitEntry,
    WaitEvent,
};
use dtask_core::time::Timestamp;

/// A small pool of ids, names and addresses, so that they collide. The empty one is not a valid id.
const WORDS: [&str; 6] = ["a", "b", "c", "d", "e", ""];

pub(crate) fn profile(u: &mut Unstructured<'_>) -> Result<Profile> {
    Ok(Profile {
        kind: WORDS[u.choose_index(WORDS.len())?].into(),
        queue: WORDS[u.choose_index(2)?].into(),
        retry: RetryPolicy {
            max_retries: *u.choose(&[0, 0, 1, 2, u16::MAX])?,
            backoff: if bool::arbitrary(u)? { Backoff::Fixed } else { Backoff::Exponential },
            backoff_base_ms: *u.choose(&[0, 1, 1_000, u64::MAX])?,
            backoff_max_ms: *u.choose(&[0, 2_000, u64::MAX])?,
            no_retry_exit: if bool::arbitrary(u)? { vec![1] } else { vec![] },
        },
        run_timeout_ms: *u.choose(&[1, 60_000, u64::MAX])?,
        key: "".into(),
        debounce: None,
        about: TaskMetadata {
            owner: if u.ratio(1, 8)? { "ops".into() } else { "".into() },
            tags: if u.ratio(1, 8)? { vec![("team".into(), "mail".into())] } else { vec![] },
        },
        conditions: None,
    })
}

pub(crate) fn command<'a>(
    u: &mut Unstructured<'_>,
    state: &State,
    payload: &'a [u8],
) -> Result<Command<'a>> {
    Ok(match u.int_in_range(0..=26)? {
        0..=2 => Command::Create(create(u, payload)?),
        3 | 4 => open(u, state)?,
        5 | 6 => Command::Close(close(u, state, payload)?),
        7..=9 => Command::Fire(fire(u, state)?),
        10 => Command::Cancel { target: record(u, state)?, key: key(u)? },
        11 => match state.open_attempts().next() {
            Some(open) if u.ratio(3, 4)? => {
                Command::TimeOut { token: open.token, target: open.target }
            }
            Some(_) | None => Command::TimeOut { token: token(u)?, target: record(u, state)? },
        },
        18 => Command::Claim { request: word(u)?, content: u.int_in_range(0..=2)? },
        12 => Command::Trigger { target: record(u, state)?, rerun: rerun(u)? },
        13 => Command::Delete { target: record(u, state)?, cancel: bool::arbitrary(u)? },
        14 => Command::RegisterInstance {
            instance: instance(u)?,
            name: word(u)?,
            lease_ms: u.arbitrary()?,
        },
        15 => Command::RetireInstance { instance: instance(u)? },
        16 => stored(u, state)?,
        19 | 20 => Command::Update(Box::new(update(u, state, payload)?)),
        21 => Command::Pause { target: record(u, state)?, note: word(u)? },
        22 | 23 => {
            let target = record(u, state)?;
            let resume_point =
                if bool::arbitrary(u)? { Some(onward(u, state, target)?) } else { None };
            Command::Resume { target, resume_point }
        }
        24 => {
            let pause = if bool::arbitrary(u)? { Some(word(u)?) } else { None };
            match (*u.choose(&["", "a", "b"])?, pause) {
                ("", None) if state.applied_index().is_multiple_of(2) => Command::SkipAhead,
                (queue, pause) => Command::SetQueuePause { queue, pause },
            }
        }
        25 => {
            let most = [Patch::Keep, Patch::Clear, Patch::Set(0), Patch::Set(1), Patch::Set(2)];
            let rate = |starts| Patch::Set(Rate { starts, period_ms: 10_000 });
            let rates = [Patch::Keep, Patch::Keep, Patch::Clear, rate(0), rate(1), rate(50)];
            let (concurrency, per_key) = (*u.choose(&most)?, *u.choose(&most)?);
            let (rate, key_rate, burst) =
                (*u.choose(&rates)?, *u.choose(&rates)?, *u.choose(&most)?);
            let ordered = u.arbitrary()?;
            let new = LimitsPatch { concurrency, rate, per_key, key_rate, burst, ordered };
            Command::Limit { queue: u.choose(&["", "a", "b"])?, new }
        }
        26 => {
            let grant = TokenGrant {
                hash: [u8::arbitrary(u)? & 1; 32],
                role: *u.choose(&Role::ALL)?,
                kinds: vec![word(u)?.into()],
                queues: Vec::new(),
                namespaced: false,
                created_at: Timestamp::default(),
                expires_at: None,
                former: Vec::new(),
                children: state.level() >= LEVEL_3 && bool::arbitrary(u)?,
                session: None,
            };
            let grant = if u.ratio(2, 3)? { Some(Box::new(grant)) } else { None };
            Command::SetGrant { name: word(u)?, grant }
        }
        _ if state.level() > LEVEL_1 => Command::Observe(Box::new(wait_entry(u)?)),
        _ => Command::SetAddresses {
            node: NodeId(u.int_in_range(0..=3)?),
            grpc: word(u)?,
            http: word(u)?,
            levels: FeatureLevels { min: LEVEL_1, max: LEVEL_1 + u32::from(u8::arbitrary(u)? & 1) },
        },
    })
}

fn wait_entry(u: &mut Unstructured<'_>) -> Result<WaitEntry> {
    let event = if u.ratio(1, 4)? {
        WaitEvent::Leader {
            node: NodeId(u.arbitrary()?),
            overdue_since: if bool::arbitrary(u)? { Some(time(u)?) } else { None },
            last_active_at: time(u)?,
            is_stall: u.arbitrary()?,
        }
    } else if u.ratio(1, 8)? {
        WaitEvent::Overdue { is_behind: u.arbitrary()? }
    } else {
        let holder = SlotHolder { task: word(u)?.into(), slots: u.arbitrary()? };
        let reason = LineReason {
            holders: vec![holder; u.int_in_range(0..=LineReason::HOLDERS_MAX + 1)?],
            detail: u.ratio(1, 2)?.then_some(LineDetail {
                silent: vec![word(u)?.into(); u.int_in_range(0..=LineReason::HOLDERS_MAX + 1)?],
                reserved_for: u.ratio(1, 2)?.then_some(word(u)?.into()),
                priority: u.arbitrary()?,
            }),
            ..LineReason::new(*u.choose(&LineReason::CODES)?)
        };
        WaitEvent::Line { line: word(u)?.into(), reason: u.ratio(3, 4)?.then_some(reason) }
    };
    Ok(WaitEntry { at: time(u)?, event })
}

fn stored(u: &mut Unstructured<'_>, state: &State) -> Result<Command<'static>> {
    let (stored, changes) = (state.stored(), state.changes());
    let through = match u8::arbitrary(u)? {
        0 => u64::arbitrary(u)?,
        part => stored + (changes - stored) * u64::from(part) / 128,
    };
    Ok(if u.ratio(1, 4)? {
        Command::HistoryDropped { through }
    } else {
        Command::HistoryStored { epoch: u.int_in_range(4..=5)?, through }
    })
}

fn create<'a>(u: &mut Unstructured<'_>, payload: &'a [u8]) -> Result<Create<'a>> {
    Ok(Create {
        id: word(u)?,
        name: word(u)?,
        payload: &payload[..u.choose_index(payload.len())?],
        profile: u.int_in_range(0..=2)?,
        priority: u.int_in_range(0..=10)?,
        start: start(u)?,
        open: maybe_instance(u)?,
        is_resend: u.ratio(1, 8)?,
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        is_id_generated: false,
        trace: "",
    })
}

fn start(u: &mut Unstructured<'_>) -> Result<Start> {
    Ok(match u.int_in_range(0..=3)? {
        0 | 1 => Start::Ready,
        2 => Start::At(time(u)?),
        _ => Start::Recurring {
            recurrence: Box::new(recurrence(u)?),
            next: if u.ratio(7, 8)? { Some(time(u)?) } else { None },
            position: Default::default(),
        },
    })
}

/// An update, usually of the task's current revision.
fn update<'a>(u: &mut Unstructured<'_>, state: &State, payload: &'a [u8]) -> Result<Update<'a>> {
    let target = record(u, state)?;
    Ok(Update {
        target,
        revision: revision(u, state, target)?,
        name: word(u)?,
        payload: &payload[..u.choose_index(payload.len())?],
        profile: u.int_in_range(0..=2)?,
        priority: u.int_in_range(0..=10)?,
        start: start(u)?,
        skipped: if u.ratio(2, 3)? { Some(passed(u, state, target)?) } else { None },
    })
}

fn onward(u: &mut Unstructured<'_>, state: &State, target: RecordRef) -> Result<ResumePoint> {
    let next = match u.int_in_range(0..=7)? {
        0 => None,
        1 => Some(time(u)?),
        _ => Some(state.at().plus_micros(100_000_000)),
    };
    Ok(ResumePoint {
        revision: revision(u, state, target)?,
        next,
        skipped: passed(u, state, target)?,
        position: Default::default(),
    })
}

/// Missed fire times, usually counted from the task's next fire time.
fn passed(u: &mut Unstructured<'_>, state: &State, target: RecordRef) -> Result<SkippedFires> {
    let due = match state.due_time(target, Timestamp::MAX) {
        Some(due) if u.ratio(7, 8)? => due,
        Some(_) | None => time(u)?,
    };
    Ok(SkippedFires::new(due, *u.choose(&[0, 1, u32::MAX])?))
}

fn revision(u: &mut Unstructured<'_>, state: &State, target: RecordRef) -> Result<u32> {
    if u.ratio(1, 8)? { u.arbitrary() } else { Ok(state.revision_of(target)) }
}

fn recurrence(u: &mut Unstructured<'_>) -> Result<Recurrence> {
    let rule = if bool::arbitrary(u)? {
        RecurrenceRule::Every { period_ms: *u.choose(&[0, 1_000, u64::MAX])?, start: None }
    } else {
        let (gap, fold) = (DstGap::Auto, DstFold::Auto);
        RecurrenceRule::Cron { expr: word(u)?.into(), zone: "UTC".into(), gap, fold }
    };
    Ok(Recurrence {
        rule,
        misfire: if bool::arbitrary(u)? { Misfire::Skip } else { Misfire::FireOnce },
        catch_up_ms: *u.choose(&[0, 10_000, u64::MAX])?,
        overlap: u.choose(&keywords::OVERLAP)?.1,
        details: ScheduleDetails::default(),
    })
}

/// An `Open` command, usually for the next attempt of a ready run.
fn open(u: &mut Unstructured<'_>, state: &State) -> Result<Command<'static>> {
    let instance = instance(u)?;
    if u.ratio(3, 4)?
        && let Some(class) = state.ready_classes().next()
    {
        let run = class.head;
        return Ok(Command::Open(Open { target: run.target, attempt: run.attempt, instance }));
    }
    let attempt = *u.choose(&[0, 1, 2, u16::MAX])?;
    Ok(Command::Open(Open { target: record(u, state)?, attempt, instance }))
}

fn close<'a>(u: &mut Unstructured<'_>, state: &State, text: &'a [u8]) -> Result<Close<'a>> {
    let open: Vec<_> = state.open_attempts().take(16).collect();
    let (slot, token) = if open.is_empty() || u.ratio(1, 8)? {
        (Slot(u.int_in_range(0..=20)?), token(u)?)
    } else {
        let open = u.choose(&open)?;
        (open.target.slot, open.token)
    };
    let outcomes = [
        AttemptOutcome::Succeeded,
        AttemptOutcome::Failed,
        AttemptOutcome::Failed,
        AttemptOutcome::TimedOut,
        AttemptOutcome::Lost,
        AttemptOutcome::Cancelled,
        AttemptOutcome::Interrupted,
    ];
    Ok(Close {
        slot,
        token,
        outcome: *u.choose(&outcomes)?,
        started_at: if bool::arbitrary(u)? { Some(time(u)?) } else { None },
        finished_at: if bool::arbitrary(u)? { Some(time(u)?) } else { None },
        exit_code: *u.choose(&[None, Some(1), Some(i32::MIN)])?,
        retryable: u.ratio(7, 8)?,
        output: &text[..u.choose_index(text.len())?],
        error: word(u)?,
        tail: &text[..u.choose_index(text.len())?],
        again_after_ms: None,
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    })
}

/// A `Fire` command, usually for a schedule's next fire time.
fn fire(u: &mut Unstructured<'_>, state: &State) -> Result<Fire<'static>> {
    let due = state.due_schedules(Timestamp::MAX, 8, |_| true);
    let (target, revision, fire_time) = if due.is_empty() || u.ratio(1, 8)? {
        (record(u, state)?, u.int_in_range(0..=2)?, time(u)?)
    } else {
        let due = u.choose(&due)?;
        (due.task, due.revision, due.fire_time)
    };
    let next = match u.int_in_range(0..=7)? {
        0 => None,
        1 => Some(time(u)?),
        _ => Some(fire_time.plus_micros(1_000_000)),
    };
    let skip = if u.ratio(1, 3)? { Some("misfire") } else { None };
    let also_missed = *u.choose(&[0, 1, u32::MAX])?;
    Ok(Fire {
        target,
        revision,
        fire_time,
        next,
        skip,
        also_missed,
        open: maybe_instance(u)?,
        is_backfill: false,
        moved_from: None,
        calendar: None,
    })
}

/// A record reference: from a live id, a ready run, an open attempt or arbitrary numbers.
pub(crate) fn record(u: &mut Unstructured<'_>, state: &State) -> Result<RecordRef> {
    let found = match u.int_in_range(0..=5)? {
        0..=2 => state.find(word(u)?),
        3 => state.open_attempts().next().map(|open| open.target),
        4 => state.ready_classes().next().map(|class| class.head.target),
        _ => None,
    };
    match found {
        Some(found) => Ok(found),
        None => Ok(RecordRef {
            slot: Slot(u.int_in_range(0..=300)?),
            serial: Serial(u.int_in_range(0..=60)?),
        }),
    }
}

fn token(u: &mut Unstructured<'_>) -> Result<Token> {
    Ok(Token(*u.choose(&[0, 1, 2, 3, 5, 8, u64::MAX])?))
}

fn instance(u: &mut Unstructured<'_>) -> Result<InstanceId> {
    Ok(InstanceId(u.int_in_range(0..=3)?))
}

fn rerun(u: &mut Unstructured<'_>) -> Result<Rerun<'static>> {
    let kind = match u.int_in_range(0..=3)? {
        0 | 1 => RerunKind::Trigger,
        2 => RerunKind::RetryLatest,
        _ => RerunKind::Retry(RunNumber(u.int_in_range(0..=3)?)),
    };
    let (key, open) = (key(u)?, maybe_instance(u)?);
    let payload = u.ratio(1, 8)?.then_some(&b"its own"[..]);
    Ok(Rerun {
        kind,
        key,
        open,
        concurrent: u.ratio(1, 8)?,
        payload,
        archived_upstreams: &[],
        original: None,
    })
}

pub(crate) fn key(u: &mut Unstructured<'_>) -> Result<Option<RequestId<'static>>> {
    if !bool::arbitrary(u)? {
        return Ok(None);
    }
    let content = u.int_in_range(0..=3)?;
    Ok(Some(RequestId { request: word(u)?, content, is_resend: bool::arbitrary(u)? }))
}

fn maybe_instance(u: &mut Unstructured<'_>) -> Result<Option<InstanceId>> {
    if bool::arbitrary(u)? { instance(u).map(Some) } else { Ok(None) }
}

/// Usually a few seconds after 1970, like the entries' timestamps, and rarely any value.
pub(crate) fn time(u: &mut Unstructured<'_>) -> Result<Timestamp> {
    Ok(match u8::arbitrary(u)? {
        255 => Timestamp::from_micros(i64::arbitrary(u)?),
        seconds => Timestamp::from_seconds(i64::from(seconds)),
    })
}

pub(crate) fn word(u: &mut Unstructured<'_>) -> Result<&'static str> {
    u.choose(&WORDS).copied()
}
