//! Tests of the troubles of durable runs.

use alloc::boxed::Box;
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;

use super::{NONE, report};
use crate::api::TroubleKind::{JournalDiverged, Late, LongJournal, NoWorker};
use crate::id::{RecordRef, Token};
use crate::leader::fixture::LeaderFixture;
use crate::leader::tests::{at, create};
use crate::limits;
use crate::spec::AttemptOutcome::{Failed, Interrupted};
use crate::spec::Conditions;
use crate::spec::durable::{
    EntryKind, EntryState, JournalChanges, JournalEntry, JournalWrite, Suspension,
};
use crate::state::{Applied, Close, Command};

impl LeaderFixture {
    fn durable() -> Self {
        let (mut rig, mut conditions) = (Self::new(), Conditions::default());
        conditions.needs.durable = true;
        (rig.profile.conditions, rig.profile.retry.max_retries) = (conditions.boxed(), 3);
        rig
    }

    fn started(&mut self, id: &str) -> (RecordRef, Token) {
        self.apply(&Command::Create(create(id, None)));
        let task = self.state.find(id).expect("it was just created");
        (task, self.open(task, 1))
    }

    fn write(&mut self, token: Token, sequence: u64, entry: JournalEntry) {
        let changes = JournalChanges { tasks: Vec::new(), forget: None, entries: vec![entry] };
        let write = JournalWrite { token, sequence, changes };
        assert_eq!(self.apply(&Command::Write(Box::new(write))), Applied::Done);
    }

    fn suspend(&mut self, token: Token, suspension: Suspension<&str>, error: &str) {
        let Command::Close(close) = report(token, Interrupted) else { panic!("not a close") };
        self.apply(&Command::Close(Close { suspension: Some(suspension), error, ..close }));
    }
}

#[test]
fn divergences_are_grouped_by_their_error_until_the_run_continues() {
    let mut rig = LeaderFixture::durable();
    let runs = [("a", "skips `charge`"), ("b", "skips `charge`"), ("c", "renames it\nmore")];
    let runs = runs.map(|(id, error)| {
        let (task, token) = rig.started(id);
        rig.suspend(token, Suspension::Diverged, error);
        task
    });
    let troubles = rig.troubles(JournalDiverged);
    let found = Vec::from_iter(troubles.iter().map(|it| (it.count, &*it.error)));
    assert_eq!(found, [(1, "renames it"), (2, "skips `charge`")]);
    assert!(troubles[0].advice.contains("`dtask task steps c`"), "{troubles:?}");
    assert_eq!(rig.failing(), NONE);
    rig.turn_at(5);
    let token = rig.open(runs[2], 2);
    let step = JournalEntry::new("next", EntryKind::Step, EntryState::Succeeded, Bytes::new());
    rig.write(token, 1, step);
    assert_eq!(rig.troubles(JournalDiverged).len(), 1);
}

#[test]
fn half_full_journal_is_reported() {
    let mut rig = LeaderFixture::durable();
    let (_, token) = rig.started("a");
    let value = Bytes::from(vec![0; limits::JOURNAL_BYTES_MAX / 4]);
    for sequence in [1, 2] {
        assert_eq!(rig.troubles(LongJournal), []);
        let (name, state) = (format!("step{sequence}"), EntryState::Succeeded);
        rig.write(token, sequence, JournalEntry::new(name, EntryKind::Step, state, value.clone()));
    }
    let troubles = rig.troubles(LongJournal);
    assert_eq!((troubles[0].count, &*troubles[0].tasks[0].id), (1, "a"));
}

#[test]
fn waiting_run_is_neither_failing_nor_late() {
    let wait = || JournalEntry::new("go", EntryKind::Event, EntryState::Pending, Bytes::new());
    // A wait that an attempt recorded before it failed does not give the run its retries again.
    for waits_first in [false, true] {
        let mut rig = LeaderFixture::durable();
        let runs = ["a", "b", "c"].map(|id| {
            let (task, token) = rig.started(id);
            if waits_first {
                rig.write(token, 1, wait());
            }
            rig.close(token, Failed);
            task
        });
        assert_eq!(rig.failing(), [3]);
        rig.turn_at(100);
        for task in runs {
            let token = rig.open(task, 2);
            if !waits_first {
                rig.write(token, 1, wait());
            }
            rig.suspend(token, Suspension::Awaits("go"), "");
        }
        rig.now = at(1_000);
        assert_eq!(rig.failing(), NONE);
        assert_eq!([rig.troubles(Late), rig.troubles(NoWorker)], [[], []]);
    }
}
