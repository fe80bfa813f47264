//! What callers did, until history has it (P12.8).

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::time::Timestamp;

/// Something that a caller did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Act {
    /// When it took effect.
    pub at: Timestamp,
    /// The name of his pass; empty for whoever has the cluster's key.
    pub by: Box<str>,
    /// What he did.
    pub verb: Verb,
    /// To which task, queue or token.
    pub target: Box<str>,
    /// More of it, for people: a note, a run.
    pub detail: Box<str>,
}

impl Act {
    /// What it holds in memory beside its row.
    pub(crate) fn bytes(&self) -> u64 {
        (self.by.len() + self.target.len() + self.detail.len()) as u64
    }
}

/// What can be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// A task with a schedule was submitted.
    Submit = 1,
    /// A task got another spec.
    Update,
    /// A task was paused.
    Pause,
    /// A paused task goes on.
    Resume,
    /// A task or one of its runs was cancelled.
    Cancel,
    /// A task was run by hand.
    Trigger,
    /// A run was run again.
    Retry,
    /// Fire times of the past are made up for, or no more.
    Backfill,
    /// A task was deleted.
    Delete,
    /// A queue starts nothing.
    PauseQueue,
    /// It goes on.
    ResumeQueue,
    /// It got other limits.
    LimitQueue,
    /// Nothing starts.
    PauseCluster,
    /// Everything goes on.
    ResumeCluster,
    /// A token was made.
    CreateToken,
    /// A token was taken back.
    RevokeToken,
    /// The cluster's settings were updated. Level 2.
    UpdateSettings,
}

impl Verb {
    /// All of them, with their names.
    pub const ALL: [(&str, Self); 17] = [
        ("submit", Self::Submit),
        ("update", Self::Update),
        ("pause", Self::Pause),
        ("resume", Self::Resume),
        ("cancel", Self::Cancel),
        ("trigger", Self::Trigger),
        ("retry", Self::Retry),
        ("backfill", Self::Backfill),
        ("delete", Self::Delete),
        ("pause_queue", Self::PauseQueue),
        ("resume_queue", Self::ResumeQueue),
        ("limit_queue", Self::LimitQueue),
        ("pause_cluster", Self::PauseCluster),
        ("resume_cluster", Self::ResumeCluster),
        ("create_token", Self::CreateToken),
        ("revoke_token", Self::RevokeToken),
        ("update_settings", Self::UpdateSettings),
    ];

    /// As people read it.
    pub fn name(self) -> &'static str {
        Self::ALL.into_iter().find_map(|(name, verb)| (verb == self).then_some(name)).unwrap_or("")
    }
}

/// Appends an act with its change number.
pub(crate) fn put_act(out: &mut Vec<u8>, number: u64, act: &Act) {
    out.put_u64(number);
    out.put_time(act.at);
    out.put_text(&act.by);
    out.put_u8(act.verb as u8);
    out.put_text(&act.target);
    out.put_text(&act.detail);
}

/// Reads what [`put_act`] wrote.
pub(crate) fn read_act(from: &mut Cursor<'_>) -> Result<(u64, Act), DecodeError> {
    let (number, at, by) = (from.u64()?, from.time()?, from.text()?.into());
    let tag = from.u8()?;
    let verb = Verb::ALL.into_iter().find_map(|(_, verb)| (verb as u8 == tag).then_some(verb));
    let verb = verb.ok_or(DecodeError::Tag("an act", tag))?;
    Ok((number, Act { at, by, verb, target: from.text()?.into(), detail: from.text()?.into() }))
}
