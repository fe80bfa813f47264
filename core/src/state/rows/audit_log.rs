//! Audit log entries, which stay in the state until history has stored them (P12.8).

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::time::Timestamp;

/// The record of one change that a client made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEntry {
    /// When the command was applied.
    pub at: Timestamp,
    /// The name of the client's access token, or empty if it used the cluster key.
    pub by: Box<str>,
    pub action: AuditAction,
    /// The affected task, queue or access token.
    pub target: Box<str>,
    /// Readable details, such as a pause's note or a run number.
    pub detail: Box<str>,
}

impl AuditEntry {
    /// The size of the entry's text.
    pub(crate) fn bytes(&self) -> u64 {
        (self.by.len() + self.target.len() + self.detail.len()) as u64
    }
}

/// The action of an audit entry. The discriminants are stored, so add new ones only at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditAction {
    /// A schedule was submitted. One-off tasks are not audited.
    Submit = 1,
    Update,
    Pause,
    Resume,
    Cancel,
    Trigger,
    Retry,
    /// A backfill was started or stopped.
    Backfill,
    Delete,
    PauseQueue,
    ResumeQueue,
    LimitQueue,
    PauseCluster,
    ResumeCluster,
    CreateToken,
    RevokeToken,
    /// The cluster's settings were updated. Level 2.
    UpdateSettings,
}

impl AuditAction {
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

    pub fn name(self) -> &'static str {
        Self::ALL.into_iter().find_map(|(name, verb)| (verb == self).then_some(name)).unwrap_or("")
    }
}

pub(crate) fn put_audit_entry(out: &mut Vec<u8>, number: u64, entry: &AuditEntry) {
    out.put_u64(number);
    out.put_time(entry.at);
    out.put_text(&entry.by);
    out.put_u8(entry.action as u8);
    out.put_text(&entry.target);
    out.put_text(&entry.detail);
}

pub(crate) fn read_audit_entry(from: &mut Cursor<'_>) -> Result<(u64, AuditEntry), DecodeError> {
    let (number, at, by) = (from.u64()?, from.time()?, from.text()?.into());
    let tag = from.u8()?;
    let action = AuditAction::ALL
        .into_iter()
        .find_map(|(_, action)| (action as u8 == tag).then_some(action));
    let action = action.ok_or(DecodeError::Tag("an act", tag))?;
    Ok((
        number,
        AuditEntry { at, by, action, target: from.text()?.into(), detail: from.text()?.into() },
    ))
}
