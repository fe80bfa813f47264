//! Describes a history database that lags behind the log, for the CLI and the readiness check.

use dtask_core::api::is_history_late;
use dtask_proto::json::duration;
use dtask_proto::v1;

pub const HISTORY_LAG_HINT: &str = "accepted tasks keep running; bring the history database back online, or \
                          replace it with an empty one (missing changes are then recorded as a \
                          gap)";

/// Returns how far the history is behind and why, or `None` if the lag is normal.
pub fn history_lag_message(cluster: &v1::Cluster) -> Option<String> {
    if !is_history_late(cluster.history_age.unsigned_abs(), cluster.history_full) {
        return None;
    }
    let age = duration::format(cluster.history_age / 1_000 * 1_000);
    let lag = cluster.history_lag;
    let refused = if cluster.history_full { ", and new tasks are being rejected" } else { "" };
    let why = match cluster.history_trouble.as_str() {
        "" => "the database is slow or failing (see the leader's logs)",
        why => why,
    };
    Some(format!("history is {age} behind with a backlog of {lag} changes{refused}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_has_the_age_the_cause_and_whether_tasks_are_rejected() {
        let mut cluster =
            v1::Cluster { history_lag: 7, history_age: 9_999, ..v1::Cluster::default() };
        assert_eq!(history_lag_message(&cluster), None);
        cluster.history_age = 35_400;
        cluster.history_trouble = "it is unplugged".into();
        let message = "history is 35s behind with a backlog of 7 changes: it is unplugged";
        assert_eq!(history_lag_message(&cluster).as_deref(), Some(message));
        cluster.history_full = true;
        assert!(
            history_lag_message(&cluster)
                .is_some_and(|message| message.contains("new tasks are being rejected"))
        );
    }
}
