//! Property tests of the entry encoding: round trips, truncation and arbitrary bytes.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;

use super::entry::{EntryBuilder, EntryRef};
use crate::cursor::DecodeError;
use crate::grant::{Role, TokenGrant};
use crate::id::{InstanceId, NodeId, RecordRef, RunNumber, Serial, Slot, Token};
use crate::member::FeatureLevels;
use crate::spec::draft::keywords;
use crate::spec::{
    AttemptOutcome, Backoff, Debounce, DstFold, DstGap, ExcludedDate, Profile, Rate, Recurrence,
    RecurrenceRule, RetryPolicy, ScheduleDetails, TaskMetadata,
};
use crate::state::view::{BackfillView, RunCause, RunView, TaskStatus};
use crate::state::{
    ArchivedTaskRef, Backfill, Close, Command, Create, Fire, LimitsPatch, Open, Patch,
    PrincipalRef, RaiseLevel, RequestId, Rerun, RerunKind, ResumePoint, SkippedFires, Start,
    Update,
};
use crate::state::{WaitEntry, WaitEvent};
use crate::time::Timestamp;

/// Random owned values from which a command borrows its fields.
#[derive(Clone, Debug)]
struct CommandParts {
    text: String,
    other: String,
    bytes: Vec<u8>,
    numbers: [u64; 4],
    small: [u32; 2],
    time: i64,
    later: Option<i64>,
    exit: Option<i32>,
    flag: bool,
    which: u8,
    profile: Profile,
    recurrence: Recurrence,
}

fn profiles() -> impl Strategy<Value = Profile> {
    let numbers = any::<(u16, bool, u64, u64, u64)>();
    // A tag whose name contains `=` would be decoded as the concurrency key.
    let tags = btree_map("[^=]{0,4}", ".{0,4}", 0..3);
    (".{0,8}", ".{0,8}", numbers, vec(any::<i32>(), 0..4), (".{0,4}", tags)).prop_map(
        |(kind, queue, (max_retries, fixed, base, max, timeout), no_retry_exit, about)| Profile {
            kind: kind.into(),
            queue: queue.into(),
            retry: RetryPolicy {
                max_retries,
                backoff: if fixed { Backoff::Fixed } else { Backoff::Exponential },
                backoff_base_ms: base,
                backoff_max_ms: max,
                no_retry_exit,
            },
            run_timeout_ms: timeout,
            key: if fixed { "k" } else { "" }.into(),
            debounce: [
                None,
                Some(Debounce::BufferOne),
                Some(Debounce::BufferLatest { postpone_max_ms: None }),
                Some(Debounce::BufferLatest { postpone_max_ms: Some(max) }),
            ][(max % 4) as usize],
            about: TaskMetadata {
                owner: about.0.into(),
                tags: about
                    .1
                    .into_iter()
                    .map(|(name, value)| (name.into(), value.into()))
                    .collect(),
            },
            conditions: None,
        },
    )
}

fn recurrences() -> impl Strategy<Value = Recurrence> {
    let gap = prop_oneof![Just(DstGap::Auto), Just(DstGap::Skip), Just(DstGap::Next)];
    let fold = prop_oneof![
        Just(DstFold::Auto),
        Just(DstFold::First),
        Just(DstFold::Second),
        Just(DstFold::Both)
    ];
    let every = any::<(u64, Option<i64>)>().prop_map(|(period_ms, start)| RecurrenceRule::Every {
        period_ms,
        start: start.map(Timestamp::from_micros),
    });
    let cron = (".{0,12}", ".{0,12}", gap, fold).prop_map(|(expr, zone, gap, fold)| {
        RecurrenceRule::Cron { expr: expr.into(), zone: zone.into(), gap, fold }
    });
    let policies = any::<(prop::sample::Index, prop::sample::Index, u64)>();
    (prop_oneof![every, cron], policies, details()).prop_map(|(rule, policies, details)| {
        let (misfire, overlap, catch_up_ms) = policies;
        let (_, misfire) = *misfire.get(&keywords::MISFIRE);
        let (_, overlap) = *overlap.get(&keywords::OVERLAP);
        Recurrence { rule, misfire, catch_up_ms, overlap, details }
    })
}

/// Half of the generated values are the default.
fn details() -> impl Strategy<Value = ScheduleDetails> {
    let day =
        any::<(u16, u8, u8)>().prop_map(|(year, month, day)| ExcludedDate { year, month, day });
    let rest = any::<(Option<i64>, Option<i64>, Option<u32>, Option<u32>, u64, bool)>();
    let some = (vec(day, 0..4), rest).prop_map(|(except, rest)| ScheduleDetails {
        starts_at: rest.0.map(Timestamp::from_micros),
        ends_at: rest.1.map(Timestamp::from_micros),
        except,
        max_runs: rest.2,
        pause_after_failures: rest.3,
        jitter_ms: rest.4,
        from_finish: rest.5,
        calendar: None,
    });
    prop_oneof![Just(ScheduleDetails::default()), some]
}

fn command_parts() -> impl Strategy<Value = CommandParts> {
    (
        (".{0,20}", ".{0,20}", vec(any::<u8>(), 0..40)),
        any::<([u64; 4], [u32; 2], i64, bool, u8)>(),
        (option::of(any::<i64>()), option::of(any::<i32>())),
        profiles(),
        recurrences(),
    )
        .prop_map(
            |(texts, (numbers, small, time, flag, which), (later, exit), profile, recurrence)| {
                let (text, other, bytes) = texts;
                CommandParts {
                    text,
                    other,
                    bytes,
                    numbers,
                    small,
                    time,
                    later,
                    exit,
                    flag,
                    which,
                    profile,
                    recurrence,
                }
            },
        )
}

fn command(m: &CommandParts, profile: u16) -> Command<'_> {
    let target = RecordRef { slot: Slot(m.small[0]), serial: Serial(m.numbers[0]) };
    let time = Timestamp::from_micros(m.time);
    let later = m.later.map(Timestamp::from_micros);
    let moved_from = m.numbers[3].is_multiple_of(2).then_some(time);
    let skipped =
        SkippedFires { due: later.unwrap_or_default(), moved_from, also_missed: m.small[0] };
    let instance = InstanceId(m.numbers[1]);
    let open = m.flag.then_some(instance);
    let start = match m.numbers[2] % 3 {
        0 => Start::Ready,
        1 => Start::At(time),
        _ => Start::Recurring {
            recurrence: Box::new(m.recurrence.clone()),
            next: later,
            position: Default::default(),
        },
    };
    match m.which % 24 {
        0 => Command::Create(Create {
            id: &m.text,
            name: &m.other,
            payload: &m.bytes,
            profile,
            priority: m.which % 10,
            is_resend: m.which > 127,
            absent_as_of: (m.which > 191).then_some(m.numbers[0]),
            is_id_generated: m.which.is_multiple_of(48),
            start,
            open,
            archived_upstreams: Vec::new(),
            trace: "",
        }),
        1 => Command::Open(Open { target, attempt: m.small[1] as u16, instance }),
        2 => Command::Close(Close {
            slot: target.slot,
            token: Token(m.numbers[1]),
            outcome: [
                AttemptOutcome::Succeeded,
                AttemptOutcome::Failed,
                AttemptOutcome::TimedOut,
                AttemptOutcome::Lost,
                AttemptOutcome::Cancelled,
                AttemptOutcome::Interrupted,
            ][(m.numbers[2] % 6) as usize],
            started_at: later,
            finished_at: m.flag.then_some(time),
            exit_code: m.exit,
            retryable: m.flag,
            output: &m.bytes,
            error: &m.text,
            tail: m.other.as_bytes(),
            again_after_ms: m.exit.map(|_| m.numbers[0]),
            retry_exactly: false,
            error_class: "",
            progress: None,
            suspension: None,
        }),
        3 => Command::Fire(Fire {
            target,
            revision: m.small[1],
            fire_time: time,
            next: later,
            skip: m.flag.then_some(m.text.as_str()),
            also_missed: m.small[0],
            open,
            is_backfill: m.numbers[3].is_multiple_of(2),
            moved_from: m.numbers[2].is_multiple_of(2).then_some(time),
            calendar: None,
        }),
        4 => Command::HistoryStored { epoch: m.numbers[0], through: m.numbers[1] },
        5 => Command::Cancel { target, key: key(m) },
        6 => Command::TimeOut { token: Token(m.numbers[3]), target },
        7 => Command::Trigger { target, rerun: rerun(m, open) },
        8 => Command::Delete { target, cancel: m.flag },
        9 => Command::RegisterInstance { instance, name: &m.text, lease_ms: m.numbers[1] as u32 },
        10 => Command::RetireInstance { instance },
        11 => Command::HistoryDropped { through: m.numbers[1] },
        12 => archived_command(m, profile, open),
        13 => Command::Claim { request: &m.other, content: m.numbers[0] },
        14 => Command::RaiseLevel(RaiseLevel {
            to: m.numbers[0] as u32,
            release: &m.text,
            members: m.numbers.iter().copied().map(NodeId).collect(),
        }),
        15 => Command::Update(Box::new(Update {
            target,
            revision: m.small[1],
            name: &m.other,
            payload: &m.bytes,
            profile,
            priority: m.which,
            start,
            skipped: m.flag.then_some(skipped),
        })),
        16 => Command::Pause { target, note: &m.text },
        17 => {
            let onward = ResumePoint {
                revision: m.small[0],
                next: later,
                skipped,
                position: Default::default(),
            };
            Command::Resume { target, resume_point: m.flag.then_some(onward) }
        }
        18 if m.small[0].is_multiple_of(8) => Command::SkipAhead,
        18 if m.small[0] % 8 == 1 => {
            let (from, to) = (skipped.due, later.unwrap_or_default());
            let (revision, position) = (m.small[0], Default::default());
            let hold = m.flag.then(|| "held".into());
            Command::Reschedule(super::Reschedule { target, revision, from, to, position, hold })
        }
        18 if m.small[0] % 8 == 2 => {
            let (node, last_active_at) = (NodeId(m.numbers[0]), time);
            let leader =
                WaitEvent::Leader { node, overdue_since: later, last_active_at, is_stall: m.flag };
            let overdue = WaitEvent::Overdue { is_behind: m.flag };
            let event = if m.small[1].is_multiple_of(2) { leader } else { overdue };
            Command::Observe(Box::new(WaitEntry { at: time, event }))
        }
        18 => Command::SetQueuePause { queue: &m.other, pause: m.flag.then_some(m.text.as_str()) },
        19 => {
            let concurrency = if m.flag { Patch::Set(m.small[0]) } else { Patch::Clear };
            let rate = Rate { starts: m.small[0], period_ms: 1_000 };
            let rate = [Patch::Keep, Patch::Clear, Patch::Set(rate)][m.small[0] as usize % 3];
            let per_key = if m.flag { Patch::Keep } else { Patch::Set(m.small[1]) };
            let (key_rate, burst, ordered) = (rate, concurrency, m.flag.then_some(m.small[0] > 9));
            let new = LimitsPatch { concurrency, rate, per_key, key_rate, burst, ordered };
            Command::Limit { queue: &m.other, new }
        }
        20 => {
            let (revision, parallel) = (m.small[0], m.small[1]);
            let cursor = later.map(|end| BackfillView { next: time, end, parallel });
            Command::Backfill(Backfill { target, revision, cursor, key: key(m) })
        }
        21 => {
            let words = alloc::vec![m.text.as_str().into(); m.small[0] as usize % 3];
            let pass = TokenGrant {
                hash: [m.which; 32],
                role: Role::ALL[m.small[1] as usize % 5],
                kinds: words.clone(),
                queues: words,
                namespaced: m.flag,
                created_at: time,
                expires_at: later,
                children: m.small[1].is_multiple_of(5),
                former: Vec::from_iter(
                    later.map(|until| crate::grant::FormerSecret { hash: [7; 32], until }),
                ),
                session: None,
            };
            Command::SetGrant { name: &m.other, grant: m.flag.then(|| Box::new(pass)) }
        }
        22 => {
            let hash = m.flag.then_some([m.which; 32]);
            Command::OnBehalfOf(m.later.map(|_| PrincipalRef {
                name: &m.text,
                hash,
                bulk: m.flag.then_some((m.numbers[0], "queue=a")),
            }))
        }
        _ => Command::SetAddresses {
            node: NodeId(m.numbers[3]),
            grpc: &m.text,
            http: &m.other,
            levels: FeatureLevels { min: m.numbers[0] as u32, max: m.numbers[1] as u32 },
        },
    }
}

fn key(m: &CommandParts) -> Option<RequestId<'_>> {
    m.flag.then_some(RequestId {
        request: &m.other,
        content: m.numbers[2],
        is_resend: m.which.is_multiple_of(2),
    })
}

fn rerun(m: &CommandParts, open: Option<InstanceId>) -> Rerun<'_> {
    let kind = match m.small[0] % 3 {
        0 => RerunKind::Trigger,
        1 => RerunKind::RetryLatest,
        _ => RerunKind::Retry(RunNumber(m.small[1])),
    };
    let own = m.small[1].is_multiple_of(3).then_some(m.text.as_bytes());
    Rerun {
        kind,
        key: key(m),
        open,
        concurrent: m.small[0].is_multiple_of(2),
        payload: own,
        archived_upstreams: &[],
        original: m.small[0].is_multiple_of(3).then_some(crate::state::OriginalRun {
            journal: if m.small[1].is_multiple_of(2) { b"" } else { b"copy" },
            run: RunNumber(m.small[1]),
            scheduled_for: Timestamp::from_seconds(m.small[0].into()),
            moved_from: m.numbers[2].is_multiple_of(2).then_some(Timestamp::from_seconds(9)),
            payload: m.flag.then_some(m.text.as_bytes()),
            revision: m.small[0],
        }),
    }
}

fn archived_command(m: &CommandParts, profile: u16, open: Option<InstanceId>) -> Command<'_> {
    let time = Timestamp::from_micros(m.numbers[1] as i64);
    let last_run = RunView {
        run: RunNumber(m.small[0]),
        cause: RunCause::Trigger,
        scheduled_for: time,
        moved_from: m.flag.then_some(time),
        status: TaskStatus::Skipped,
        reason: m.other.as_str().into(),
        attempts: m.small[1] as u16,
        retry_of: m.flag.then_some(RunNumber(7)),
        token: m.flag.then_some(Token(9)),
        started_at: m.flag.then_some(time),
        finished_at: Some(time),
    };
    let recurrence = m.recurrence.clone();
    let past = ArchivedTaskRef {
        id: &m.text,
        serial: Serial(m.numbers[0]),
        name: &m.other,
        payload: &m.bytes,
        profile,
        priority: m.which,
        at: m.flag.then_some(time),
        recurrence: m.flag.then(|| Box::new(recurrence)),
        created_at: time,
        finished_at: Timestamp::from_micros(m.numbers[2] as i64),
        status: TaskStatus::Failed,
        revision: m.small[1],
        runs: m.small[0],
        last_success_at: m.flag.then_some(time),
        last_failure_at: None,
        failures: m.small[1],
        last_run: m.flag.then_some(last_run),
        as_of: m.numbers[3],
        trace: "",
        progress: crate::state::view::ScheduleProgress {
            counted_runs: m.which.is_multiple_of(2).then_some(m.small[0]),
            phase: m.flag.then_some(time),
            position: Default::default(),
        },
    };
    match m.small[1] % 2 {
        0 => Command::Rerun { archived: Box::new(past), rerun: rerun(m, open) },
        _ if m.small[0].is_multiple_of(2) => {
            Command::Revive { next: past.finished_at, archived: Box::new(past) }
        }
        _ => Command::DeleteArchived { archived: Box::new(past), cancel: m.flag },
    }
}

fn build(level: u32, at: i64, materials: &[CommandParts]) -> (bytes::Bytes, Vec<u16>) {
    let mut builder = EntryBuilder::new(level, Timestamp::from_micros(at));
    let mut numbers = Vec::new();
    for material in materials {
        let profile = builder.intern(&material.profile);
        numbers.push(profile);
        builder.push(&command(material, profile));
    }
    let bytes = builder.bytes();
    let entry = builder.finish();
    assert_eq!(entry.len(), bytes);
    (entry, numbers)
}

/// Decodes every profile and command, and counts the valid ones.
fn read_all(bytes: &[u8]) -> Result<usize, DecodeError> {
    let entry = EntryRef::parse(bytes)?;
    let profiles = (0..entry.profile_bytes().len()).filter(|&n| entry.profile(n as u16).is_ok());
    Ok(profiles.count() + entry.commands().filter(Result::is_ok).count())
}

proptest! {
    #[test]
    fn entries_round_trip(
        level: u32, at: i64, materials in vec(command_parts(), 0..12),
    ) {
        let (bytes, numbers) = build(level, at, &materials);
        let entry = EntryRef::parse(&bytes).expect("it was built here");
        prop_assert_eq!(entry.level(), level);
        prop_assert_eq!(entry.at(), Timestamp::from_micros(at));
        prop_assert_eq!(entry.len(), materials.len());
        for ((read, material), number) in entry.commands().zip(&materials).zip(numbers) {
            prop_assert_eq!(read.expect("it was built here"), command(material, number));
            prop_assert_eq!(&entry.profile(number).expect("it was interned"), &material.profile);
        }
    }

    #[test]
    fn every_truncation_is_an_error(materials in vec(command_parts(), 1..4)) {
        let (bytes, _) = build(1, 2, &materials);
        for len in 0..bytes.len() {
            prop_assert!(EntryRef::parse(&bytes[..len]).is_err(), "{} of {}", len, bytes.len());
        }
    }

    #[test]
    fn flipped_bytes_never_panic(
        materials in vec(command_parts(), 1..4), place: prop::sample::Index, value: u8,
    ) {
        let (bytes, _) = build(1, 2, &materials);
        let mut bytes = bytes.to_vec();
        let place = place.index(bytes.len());
        bytes[place] = value;
        let _ = read_all(&bytes);
    }

    #[test]
    fn arbitrary_bytes_never_panic(mut bytes in vec(any::<u8>(), 0..200), ours: bool) {
        if let (true, Some(first)) = (ours, bytes.first_mut()) {
            *first = super::entry::EntryHeader::VERSION;
        }
        let _ = read_all(&bytes);
        let _ = super::codec::read_command(&bytes);
        let _ = crate::spec::codec::read_profile(&bytes);
    }
}

#[test]
fn equal_profiles_share_a_number() {
    let profile = Profile {
        kind: "exec".into(),
        queue: "default".into(),
        retry: RetryPolicy {
            max_retries: 3,
            backoff: Backoff::Fixed,
            backoff_base_ms: 1,
            backoff_max_ms: 2,
            no_retry_exit: Vec::new(),
        },
        run_timeout_ms: 3,
        key: "".into(),
        debounce: None,
        about: TaskMetadata::default(),
        conditions: None,
    };
    let mut builder = EntryBuilder::new(1, Timestamp::default());
    assert_eq!(builder.intern(&profile), 0);
    assert_eq!(builder.intern(&Profile { queue: "mail".into(), ..profile.clone() }), 1);
    assert_eq!(builder.intern(&profile), 0);
}
