//! Pins the size of a plain task in memory, in the log and in snapshots, so that optional features
//! cost it nothing. These numbers may change only with a feature level.

use alloc::vec::Vec;

use super::{StateFixture, create};
use crate::state::Command;
use crate::state::command::codec::put_command;
use crate::state::rows::attempts::{Attempt, AttemptEnd};
use crate::state::rows::codec::{SideRows, put_record};
use crate::state::rows::record::Record;

#[test]
fn record_takes_104_bytes_of_memory() {
    assert_eq!(size_of::<Record>(), 104);
    assert_eq!(size_of::<Option<Record>>(), 104);
}

#[test]
fn closed_attempt_takes_128_bytes_of_memory() {
    assert_eq!(size_of::<Option<Attempt>>() + size_of::<AttemptEnd>(), 128);
}

#[test]
fn plain_submit_has_a_fixed_encoding() {
    let mut out = Vec::new();
    put_command(&mut out, &Command::Create(create("a")));
    assert_eq!(out, b"\x01\x01\0a\0\0\x07\0\0\0payload\0\0\x05\0\x01");
}

#[test]
fn plain_task_row_has_no_optional_fields() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let record = rig.state.records.get(task.slot).expect("task exists");
    let mut out = Vec::new();
    put_record(&mut out, task.slot, record, SideRows::default());
    // Slot, serial, change, 3 times, token, 2 counts, priority, flags, and the phase with its
    // sequence.
    assert_eq!(out.len(), 4 + 8 + 8 + 3 * 8 + 8 + 2 + 2 + 1 + 1 + (1 + 8));
    assert!(
        rig.state.records.all_extras().is_empty() && rig.state.records.series(task.slot).is_none()
    );
}
