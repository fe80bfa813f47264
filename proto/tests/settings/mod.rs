//! The JSON of the cluster settings.

use super::*;

#[test]
fn settings_have_their_json() {
    let notify = [("failure".to_owned(), "secret:ops".to_owned())];
    let settings = Settings {
        notify: notify.clone().into(),
        late_after: 600_000,
        node_fault_after: 60_000,
        ui_url: "https://dtask.example.com".into(),
        retain: Some(86_400_000),
        retain_starts_at: Some(NINE),
        notifications_suppressed: 7,
        live_tasks_max: 10_000_000,
        dedup_ids_max: 1_000_000,
        namespace_quota: 512 << 20,
        namespace_quotas: [("shop".to_owned(), 2 << 30)].into(),
        strict_dedup: vec!["shop".into()],
        trouble_after: Some(30_000),
        retain_failed: Some(dtask_proto::json::retention::FOREVER),
        retain_audit: Some(86_400_000),
    };
    let tasks = [("failed".to_owned(), 14_000)].into();
    golden(
        "RetentionPreview",
        &RetentionPreview { tasks, runs: 2, audit_entries: 3, stopped: false },
    );
    let update = UpdateSettingsRequest {
        notify: notify.into(),
        retain: Some(dtask_proto::json::retention::FOREVER),
        live_tasks_max: Some(20_000_000),
        namespace_quotas: [("shop".to_owned(), 2 << 30)].into(),
        reset: vec!["ui_url".into()],
        ..UpdateSettingsRequest::default()
    };
    golden("GetSettingsRequest", &GetSettingsRequest {});
    golden("Settings", &settings);
    golden("UpdateSettingsRequest", &update);
}
