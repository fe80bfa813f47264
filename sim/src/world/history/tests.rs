//! Tests of the access tokens that a restore with a history database keeps.

use dtask_core::grant::{Role, TokenGrant};
use dtask_core::id::{IndexKey, NodeId};
use dtask_core::member::FeatureLevels;
use dtask_core::state::command::entry::EntryBuilder;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::state::{
    Applied, Changes, Command, RaiseLevel, Reconciler, State, UncommittedTail,
};
use dtask_core::time::Timestamp;

use self::Change::{Create, Other, Revoke, Rotate, Store};
use super::{HistoryDb, ready};

/// A log entry about the token `ci`, with a byte that stands for its new secret.
#[derive(Clone, Copy)]
enum Change {
    Create(u8),
    Rotate(u8),
    Revoke,
    /// Empties the history backlog.
    Store,
    /// Uses a change number for something else.
    Other,
}

fn apply(state: &mut State, at: Timestamp, command: &Command<'_>) {
    let (mut entry, mut changes) = (EntryBuilder::new(state.level(), at), Changes::default());
    entry.push(command);
    state.apply(state.applied_index() + 1, &entry.finish(), &mut changes).expect("a valid entry");
    assert_eq!(changes.answers, [Applied::Done], "{command:?}");
}

/// The state after these changes, each at its second.
fn state_after(log: &[(i64, Change)]) -> State {
    let (mut state, start) = (State::new(IndexKey::default()), Timestamp::default());
    let (node, levels) = (NodeId(1), FeatureLevels::SUPPORTED);
    apply(&mut state, start, &Command::SetAddresses { node, grpc: "n:1", http: "", levels });
    for to in state.level() + 1..=levels.max {
        let raise = RaiseLevel { to, release: "", members: vec![node] };
        apply(&mut state, start, &Command::RaiseLevel(raise));
    }
    for &(second, change) in log {
        let at = Timestamp::from_seconds(second);
        let set = |grant| Command::SetGrant { name: "ci", grant: Some(Box::new(grant)) };
        let command = match change {
            Create(secret) => set(TokenGrant {
                hash: [secret; 32],
                role: Role::Admin,
                kinds: Vec::new(),
                queues: Vec::new(),
                namespaced: false,
                created_at: at,
                expires_at: None,
                former: Vec::new(),
                children: false,
                session: None,
            }),
            Rotate(secret) => {
                let (old, until) = (&state.grants()["ci"], Timestamp::from_seconds(1_000));
                set(TokenGrant { created_at: at, ..old.rotated([secret; 32], at, until) })
            }
            Revoke => Command::SetGrant { name: "ci", grant: None },
            Store => Command::HistoryStored { epoch: 1, through: state.changes() },
            Other => Command::SetQueuePause { queue: "q", pause: Some("") },
        };
        apply(&mut state, at, &command);
    }
    state
}

fn history_of(log: &[(i64, Change)]) -> HistoryDb {
    let rows = state_after(log).history_batch(0, 100).expect("there are changes");
    let mut db = HistoryDb::default();
    db.open(rows.cluster, 1)
        .and(db.store(&HistoryBatch { epoch: 1, ..rows }))
        .expect("it is empty");
    db
}

/// The secret of `ci` after a restore, and the number of warnings that name it.
fn restore(backup: &[(i64, Change)], history: &[(i64, Change)]) -> (Option<u8>, usize) {
    let (db, now) = (history_of(history), Timestamp::from_seconds(100));
    let position = db.position().expect("it has rows");
    let merge = ready(Reconciler::read(&db, position, state_after(backup), now));
    let (state, report) = merge.and_then(|it| it.finish("")).expect("valid rows");
    let warnings = report.lines().into_iter().filter(|line| line.contains("token ci"));
    (state.grants().get("ci").map(|grant| grant.hash[0]), warnings.count())
}

#[test]
fn token_that_follows_the_last_stored_revocation_or_rotation_is_kept() {
    for (stored, later) in [(Revoke, Create(3)), (Rotate(2), Rotate(3))] {
        for (between, second) in [(Other, 2), (Other, 3), (Store, 2), (Store, 3)] {
            let log = [(1, Create(1)), (2, stored), (2, between), (second, later)];
            assert_eq!(restore(&log, &log[..2]), (Some(3), 0));
        }
    }
}

#[test]
fn revocation_behind_a_deposed_leaders_entries_is_repeated_even_if_the_name_is_reused() {
    let deposed = [(1, Create(1)), (8, Other), (9, Other)];
    let committed = [(1, Create(1)), (2, Revoke), (3, Create(2))];
    assert_eq!(restore(&deposed, &committed[..2]), (None, 0));
    assert_eq!(restore(&deposed, &committed).0, None);
}

#[test]
fn newer_token_that_may_be_the_revoked_one_is_removed_with_a_warning() {
    let committed = [(1, Create(1)), (2, Revoke)];
    assert_eq!(restore(&[(1, Create(1)), (9, Rotate(2))], &committed), (None, 1));
    assert_eq!(restore(&[(8, Create(1)), (9, Other)], &committed), (None, 1));
}

#[test]
fn revocation_alone_contradicts_a_log_tail() {
    let deposed = [(1, Create(1)), (9, Other)];
    let mut tail = UncommittedTail::starting_after(&state_after(&deposed[..1]));
    let state = state_after(&deposed);
    tail.push(&state);
    for (log, expected) in [(deposed, false), ([(1, Create(1)), (2, Revoke)], true)] {
        assert_eq!(ready(tail.is_contradicted(&history_of(&log), &state)), Ok(expected));
    }
}
