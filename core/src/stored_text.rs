//! English text that is part of the replicated state, and its wording for display.
//!
//! These strings are written to the Raft log, snapshots and the history database, and most are
//! hashed into the state digest. They are a storage format: a node that replayed an entry with
//! different wording would diverge from one that loaded it from a snapshot. Never edit them. To
//! change what users read, add an entry to [`display`] or [`display_audit`].

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use crate::id::ClusterId;
use crate::limits;

/// Error of an attempt whose lease expired.
pub const LEASE_EXPIRED: &str = "the worker was not heard of until its lease ended";
/// Error of an attempt whose result is above the size limit.
pub const RESULT_TOO_LARGE: &str =
    "RESULT_TOO_LARGE: the result exceeds 1 MiB; store it elsewhere and return its address";
/// The reason of a divergence whose attempt reported no error. Level 3.
pub const DIVERGED: &str = "the code does not match the journal";
/// Starts the reason of a run with failed compensations, whose names follow. Level 3.
pub const COMPENSATION_FAILED: &str = "compensation failed: ";
/// Reason of a run skipped because its task is at the limit of unfinished runs.
pub const TOO_MANY_RUNS: &str = "too many unfinished runs";
/// Reason of a run or step that exceeds its namespace's quota.
pub const NAMESPACE_FULL: &str = "its namespace is full";
/// Reason of a step that exceeds the cluster's task limit.
pub const CLUSTER_FULL: &str = "the cluster is full";
/// Error of a workflow run whose step table is empty.
pub const NO_STEPS: &str = "it has no steps";
/// Reason of a step whose definition cannot be decoded.
pub const STEP_UNREADABLE: &str = "it cannot be read";
/// Reason of an upstream task that had failed when the cluster was restored.
pub const FAILED_BEFORE_RESTORE: &str = "it failed before the restore";
/// Reason of a run that a restore skipped because its payload is unknown.
pub const RESTORED_WITHOUT_PAYLOAD: &str =
    "restored: its payload is not known, or was meant for another type or queue";
/// Pause note of a restored task that the history database does not contain.
pub const RESTORED_WITHOUT_ROW: &str =
    "history has no row of it: unless it has ended and was forgotten (retain), resume it";
/// Pause note of a restored task that may have been cancelled after the backup.
pub const RESTORED_MAYBE_CANCELLED: &str =
    "it may have been cancelled before the restore: cancel it, or resume it";
/// Audit detail of resuming a cancelled schedule.
pub const AUDIT_REVIVED: &str = "after a cancel";
/// Audit detail of resuming the cluster with `--missed skip`.
pub const AUDIT_SKIPPED_AHEAD: &str = "what it missed is skipped";

const SUPERSEDED: (&str, &str) = ("cluster ", " was restored in its place: switch this one off");
const OWN_PAYLOAD: &str = "with a payload of its own, of ";

/// Stored texts that are shown in other words. Only sentences that a handler is unlikely to report
/// itself belong here, because a user's error with the same text would be reworded too.
const REWORDED: [(&str, &str); 4] = [
    (LEASE_EXPIRED, "the lease expired because the worker stopped sending heartbeats"),
    (
        RESTORED_WITHOUT_PAYLOAD,
        "skipped by a restore because the run's payload is unknown or was for another type or queue",
    ),
    (
        RESTORED_WITHOUT_ROW,
        "paused by a restore because the history database does not contain the task; resume it, \
         unless it had finished and its `retain` period had expired",
    ),
    (
        RESTORED_MAYBE_CANCELLED,
        "paused by a restore because the task may have been cancelled after the backup; cancel or \
         resume it",
    ),
];

/// The pause note of a cluster that the restored cluster `by` has replaced.
pub fn superseded_note(ClusterId(by): ClusterId) -> String {
    format!("{}{by:016x}{}", SUPERSEDED.0, SUPERSEDED.1)
}

/// The cluster named in a stored pause note, if [`superseded_note`] wrote the note.
pub fn superseded_by(note: &str) -> Option<ClusterId> {
    let id = note.strip_prefix(SUPERSEDED.0)?.strip_suffix(SUPERSEDED.1)?;
    u64::from_str_radix(id, 16).ok().map(ClusterId)
}

/// The pause note of a schedule that reached `pause_after_failures`.
pub fn failures_note(failures: u32) -> String {
    format!("{failures} runs in a row have failed")
}

/// The audit detail of a manual run with its own payload.
pub fn own_payload_detail(bytes: usize) -> String {
    format!("{OWN_PAYLOAD}{bytes} bytes")
}

/// Returns a stored error, reason or pause note as users should read it. Text that the scheduler
/// did not write is returned unchanged.
pub fn display(stored: &str) -> Cow<'_, str> {
    if let Some(ClusterId(by)) = superseded_by(stored) {
        // `dtask cluster doctor` of release e756e8d6 advises resuming the cluster unless the note
        // ends with these five words.
        return format!(
            "this cluster was replaced by cluster {by:016x}, which was restored from its backup; \
             resuming it would run tasks twice, so switch this one off"
        )
        .into();
    }
    for (text, shown) in REWORDED {
        match stored.strip_suffix(text) {
            Some("") => return shown.into(),
            // A workflow's error is "step NAME: " and the step's reason.
            Some(step) if step.starts_with("step ") && step.ends_with(": ") => {
                return format!("{step}{shown}").into();
            }
            Some(_) | None => {}
        }
    }
    stored.into()
}

/// Returns the detail of an audit entry as users should read it. `act` is the entry's action.
pub fn display_audit<'a>(act: &str, stored: &'a str) -> Cow<'a, str> {
    match (act, stored) {
        ("resume", AUDIT_REVIVED) => "reactivated a cancelled schedule".into(),
        ("resume_cluster", AUDIT_SKIPPED_AHEAD) => "missed fire times are skipped".into(),
        ("trigger" | "retry", _) => stored.replace(OWN_PAYLOAD, "with a custom payload of ").into(),
        ("erase", _) if stored.parse::<u64>().is_ok() => {
            alloc::format!("up to incarnation {stored}").into()
        }
        _ => display(stored),
    }
}

/// The reason of a skipped run.
pub(crate) fn skip_reason(why: &str, also_missed: u32) -> Box<str> {
    let why = &why[..why.floor_char_boundary(limits::ERROR_BYTES_MAX)];
    match also_missed {
        0 => why.into(),
        1 => format!("{why}; 1 further fire time was missed").into(),
        more => format!("{why}; {more} further fire times were missed").into(),
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn stored_texts_are_frozen() {
        let texts = [
            LEASE_EXPIRED,
            RESULT_TOO_LARGE,
            TOO_MANY_RUNS,
            NAMESPACE_FULL,
            CLUSTER_FULL,
            NO_STEPS,
            STEP_UNREADABLE,
            FAILED_BEFORE_RESTORE,
            RESTORED_WITHOUT_PAYLOAD,
            RESTORED_WITHOUT_ROW,
            RESTORED_MAYBE_CANCELLED,
            AUDIT_REVIVED,
            AUDIT_SKIPPED_AHEAD,
            &superseded_note(ClusterId(0xab)),
            &failures_note(3),
            &own_payload_detail(7),
        ];
        let hash = xxh3_64(texts.join("\n").as_bytes());
        assert_eq!(
            hash, 0xda62_0a4d_b3b0_ca11,
            "stored text must not change; reword it in `display` instead"
        );
    }

    #[test]
    fn scheduler_text_is_reworded_and_user_text_is_not() {
        let expired = "the lease expired because the worker stopped sending heartbeats";
        assert_eq!(display(LEASE_EXPIRED), expired);
        assert_eq!(
            display(&format!("step load: {LEASE_EXPIRED}")),
            format!("step load: {expired}")
        );
        for text in ["", "exit code 3", CLUSTER_FULL, &format!("upstream said {LEASE_EXPIRED}")] {
            assert_eq!(display(text), text);
        }
        assert_eq!(display_audit("pause", AUDIT_REVIVED), AUDIT_REVIVED);
        assert_eq!(display_audit("resume", AUDIT_REVIVED), "reactivated a cancelled schedule");
        assert_eq!(
            display_audit("retry", &format!("run 2, {}", own_payload_detail(7))),
            "run 2, with a custom payload of 7 bytes"
        );
    }

    #[test]
    fn superseded_cluster_is_recognized_by_new_and_old_clients() {
        let note = superseded_note(ClusterId(0xab));
        assert_eq!(superseded_by(&note), Some(ClusterId(0xab)));
        assert_eq!(superseded_by("maintenance: switch this one off"), None);
        assert!(display(&note).ends_with("switch this one off"));
    }
}
