//! Repeats the revocations and rotations that seem older than a backup, but that it lacks (S22).
//!
//! A backup of a data directory can end with a deposed leader's uncommitted entries. Their change
//! numbers and times can be higher than those of a revocation that the next leader committed.

use alloc::format;

use super::audit::AuditedChange;
use super::{Reconciler, WarningKind};
use crate::state::AuditAction::{RevokeToken, RotateToken};
use crate::state::State;

/// Whether `change` may have revoked or rotated a token that `backup` still has. If the backup has
/// applied the change, its token with that name is a later one. The token's time alone does not
/// show that, because a deposed leader may have rotated the revoked token.
pub(super) fn is_missed(backup: &State, change: &AuditedChange) -> bool {
    matches!(change.action, Some(RevokeToken | RotateToken))
        && backup.grants().get(&change.target).is_some_and(|grant| {
            grant.session.is_none()
                && (grant.created_at < change.at || !has_applied(backup, change))
        })
}

/// Whether `change` is one of the backup's own. Only committed changes leave the history backlog.
fn has_applied(backup: &State, change: &AuditedChange) -> bool {
    change.number <= backup.stored()
        || backup.history_batch(change.number - 1, 1).is_some_and(|batch| {
            batch.audit_entries.iter().any(|own| {
                (own.number, own.entry.at, Some(own.entry.action), &own.entry.target)
                    == (change.number, change.at, change.action, &change.target)
                    && own.entry.detail == change.detail
            })
        })
}

impl Reconciler {
    /// Repeats a change for which [`is_missed`] holds. Warns if it may be about an earlier token.
    pub(super) fn add_missed_revocation(&mut self, change: &AuditedChange) {
        let AuditedChange { at, action: Some(action), target, detail, .. } = change else { return };
        let may_be_later = self.state.grants().get(target).is_some_and(|it| it.created_at >= *at);
        if *action == RevokeToken && may_be_later {
            self.warn(WarningKind::TokenRevoked.about_cluster(format!(
                "access token {target} is now revoked, because it may be the token with that name \
                 that was revoked at {at}; create it again if you need it"
            )));
        }
        self.add_audit_entry(*at, *action, target, detail);
    }
}
