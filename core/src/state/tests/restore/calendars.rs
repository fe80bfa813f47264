//! Tests of what a restore does with calendars, the positions of schedules and sessions.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use crate::grant::{Role, Session, SessionKind, TokenGrant};
use crate::spec::calendars::{Calendar, CalendarRuleDraft, Lane, OnClosed, Position};
use crate::spec::{Schedule, TaskDraft};
use crate::state::outbox::TaskRow;
use crate::state::tests::{StateFixture, create, created};
use crate::state::view::TaskStatus;
use crate::state::{
    AuditAction, Command, Create, HistoryPosition, Reconciler, SetCalendar, Start, State,
};
use crate::time::Timestamp;

/// Friday, 23 January 1970, at 09:00. The 25th is a Sunday.
const MOVED: Timestamp = Timestamp::from_seconds(22 * 86_400 + 32_400);

fn position() -> Position {
    Position(vec![Lane { second: 32_400, done: 0, at: Some(MOVED), shared_after: None }])
}

fn with_calendar() -> StateFixture {
    let mut rig = StateFixture::new().at_level(3);
    let calendar = Some(Calendar::new(0x1f, Vec::new(), Vec::new()));
    let change = SetCalendar { name: "bank".into(), calendar, revision: None };
    rig.one(Command::SetCalendar(Box::new(change)));
    rig
}

/// The row of a schedule that was created after the backup, and perhaps paused.
fn payroll(is_paused: bool) -> TaskRow {
    let (mut lost, names) = (with_calendar(), ["bank".into()]);
    let on_closed = Some(OnClosed::Previous);
    let calendar = CalendarRuleDraft { names: &names, on_closed, business_day: None };
    let cron = Some("0 9 25 * *");
    let draft = TaskDraft { id: "pay", kind: "exec", cron, calendar, ..TaskDraft::default() };
    let Schedule::Recurring(recurrence) = draft.check().expect("it is valid").schedule else {
        panic!("it is not a schedule");
    };
    let start = Start::Recurring { recurrence, next: Some(MOVED), position: position() };
    let target = created(lost.one(Command::Create(Create { start, ..create("pay") })));
    if is_paused {
        lost.one(Command::Pause { target, note: "" });
    }
    let row = lost.state.history_batch(0, 100).expect("there are changes").tasks.remove(0);
    TaskRow { number: 40, ..row }
}

fn begin(backup: StateFixture) -> Reconciler {
    let found = HistoryPosition { epoch: 5, through: 50, token: 9 };
    Reconciler::begin(backup.state, found, backup.at).expect("valid position")
}

fn restored(backup: StateFixture, row: TaskRow) -> (State, String) {
    let mut reconciler = begin(backup);
    reconciler.add_task(row, &[], &[]).expect("valid row");
    let (state, report) = reconciler.finish("").expect("valid state");
    (state, report.lines().join("\n"))
}

#[test]
fn schedule_continues_at_the_position_of_its_row_even_if_it_is_paused() {
    for is_paused in [false, true] {
        let (state, warnings) = restored(with_calendar(), payroll(is_paused));
        let task = state.find("pay").expect("it is restored");
        assert_eq!((state.position(task), &*warnings), (Some(&position()), ""));
        assert_eq!(state.due_time(task, Timestamp::MAX), Some(MOVED));
    }
}

#[test]
fn schedule_that_may_have_been_cancelled_is_paused() {
    let mut row = payroll(false);
    row.view.next_run_at = None;
    let (state, warnings) = restored(with_calendar(), row);
    let task = state.find("pay").and_then(|task| state.task_view(task)).expect("it is restored");
    assert!(task.paused.is_some() && warnings.contains("cancelled"), "{warnings}");
}

#[test]
fn calendar_that_the_backup_lacks_is_reported_with_its_schedules() {
    let (_, warnings) = restored(StateFixture::new().at_level(3), payroll(false));
    assert!(warnings.starts_with("calendar bank is not in the backup"), "{warnings}");
    assert!(warnings.contains("pay"), "{warnings}");
}

#[test]
fn backup_of_level_2_is_raised_and_keeps_a_schedule_with_calendars() {
    let (state, warnings) = restored(StateFixture::new().at_level(2), payroll(false));
    let task = state.find("pay").and_then(|task| state.task_view(task)).expect("it is restored");
    assert_eq!((state.level(), task.status), (crate::member::LEVEL_FLOOR, TaskStatus::Waiting));
    assert!(task.recurrence.is_some_and(|it| it.details.calendar.is_some()));
    assert!(warnings.contains("is not in the backup; create it again"), "{warnings}");
}

#[test]
fn restore_ends_all_sessions_without_a_warning() {
    let backup = || {
        let mut rig = StateFixture::new().at_level(3);
        let session = Session { kind: SessionKind::Cli, subject: "ann".into(), parent: None };
        for (name, hash, session) in [("ci", 1, None), ("ann#1", 2, Some(Box::new(session)))] {
            let grant = TokenGrant {
                hash: [hash; 32],
                role: Role::Submit,
                kinds: Vec::new(),
                queues: Vec::new(),
                namespaced: false,
                created_at: rig.at,
                expires_at: Some(MOVED),
                former: Vec::new(),
                children: false,
                session,
            };
            rig.one(Command::SetGrant { name, grant: Some(Box::new(grant)) });
        }
        assert_eq!(rig.state.grants().len(), 2);
        rig
    };
    let StateFixture { state: mut alone, at, .. } = backup();
    alone.restore(at, "").expect("a valid backup");
    let mut reconciler = begin(backup());
    reconciler.add_audit_entry(at, AuditAction::Login, "bob#1", "cli, submit");
    reconciler.add_audit_entry(at, AuditAction::RevokeToken, "bob#1", "");
    let (reconciled, report) = reconciler.finish("").expect("valid state");
    assert_eq!(report.lines(), [""; 0]);
    for state in [alone, reconciled] {
        assert_eq!(Vec::from_iter(state.grants().keys().map(|name| &**name)), ["ci"]);
    }
}
