//! Repeats the actions from after the backup that the audit log describes fully, and warns of the
//! others. Actions on tasks need neither, because the tasks' rows show their effect.

use alloc::boxed::Box;
use alloc::format;

use super::{Reconciler, WarningKind};
use crate::state::{AuditAction, Changes, access};
use crate::time::Timestamp;

/// The fields of an audit entry that a restore needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedChange {
    pub number: u64,
    pub at: Timestamp,
    /// `None` for an action of a later release.
    pub action: Option<AuditAction>,
    pub target: Box<str>,
    pub detail: Box<str>,
}

impl Reconciler {
    /// Replays an audit entry from after the backup. Call it in order, oldest first, and before
    /// [`Self::add_task`].
    pub(crate) fn add_audit_entry(
        &mut self,
        at: Timestamp,
        verb: AuditAction,
        target: &str,
        detail: &str,
    ) {
        self.recovery_point = self.recovery_point.max(at);
        let is_restored = match verb {
            // Upholds S22: a restore does not revive a revoked token.
            AuditAction::RevokeToken => {
                access::set_grant(&mut self.state, target, None, &mut Changes::default()).is_ok()
            }
            // The new secret is unknown, and the old one may have leaked.
            AuditAction::RotateToken => {
                if self.state.grants().get(target).is_some_and(|it| *it.fingerprint() != *detail)
                    && access::set_grant(&mut self.state, target, None, &mut Changes::default())
                        .is_ok()
                {
                    self.warn(WarningKind::TokenRevoked.about_cluster(format!(
                        "access token {target} was rotated after the backup and is now revoked; \
                         create it again"
                    )));
                }
                true
            }
            AuditAction::PauseQueue => self.state.set_queue_pause(target, Some(detail)).is_ok(),
            AuditAction::ResumeQueue => self.state.set_queue_pause(target, None).is_ok(),
            AuditAction::UpdateSettings => {
                self.settings_changed = true;
                false
            }
            AuditAction::Backfill => {
                self.backfilled.insert(target.into());
                true
            }
            // The audit log does not have a token's hash, a queue's limits or a calendar's dates.
            AuditAction::CreateToken
            | AuditAction::SetCalendar
            | AuditAction::DeleteCalendar
            | AuditAction::LimitQueue => false,
            AuditAction::Submit
            | AuditAction::Update
            | AuditAction::Pause
            | AuditAction::Resume
            | AuditAction::Cancel
            | AuditAction::Trigger
            | AuditAction::Retry
            | AuditAction::Delete
            | AuditAction::Erase
            | AuditAction::SendEvent
            | AuditAction::MoveFire
            | AuditAction::Login
            | AuditAction::PauseCluster => true,
            // The operator must repeat the choice to skip missed fire times.
            AuditAction::ResumeCluster => {
                if !detail.is_empty() {
                    let doubt = "the cluster was resumed with --missed skip after the backup; pass \
                         --missed skip again when you resume it, or the remaining missed fire \
                         times will run";
                    self.warn(WarningKind::ActionLost.about_cluster(doubt));
                }
                true
            }
        };
        if !is_restored {
            self.warn(WarningKind::ActionLost.about_cluster(format!(
                "the action `{} {target}` happened after the backup and was not restored; repeat \
                 it",
                verb.name()
            )));
        }
    }
}
