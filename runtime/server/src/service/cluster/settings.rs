//! Reads and updates the cluster-wide settings.

use std::time::Duration;

use dtask_client::api::{ApiError, when};
use dtask_core::api::{Mutation, Request};
use dtask_core::limits;
use dtask_core::spec::conditions::{KEEP_FOREVER, RETAIN_FOREVER};
use dtask_core::spec::{QuotasDraft, SettingsDraft, SettingsUpdate};
use dtask_core::state::SettingsRow;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use tokio::time::Instant;

use crate::convert::spec::invalid_fields;
use crate::service::{Api, op};

/// A preview stops counting after this time, which is below common client and proxy timeouts.
const PREVIEW_MAX: Duration = Duration::from_secs(20);

impl Api {
    pub(in crate::service) async fn settings(
        &self,
        _: v1::GetSettingsRequest,
    ) -> Result<v1::Settings, ApiError> {
        self.ask_local(Request::Settings { stale: false }).await.map(view)
    }

    /// Changes the settings that the request names, and returns all of them.
    pub(in crate::service) async fn update_settings(
        &self,
        request: v1::UpdateSettingsRequest,
    ) -> Result<v1::Settings, ApiError> {
        let update = checked(&request)?;
        let updated = self.ask(Request::Mutate(Mutation::UpdateSettings(Box::new(update)))).await;
        self.or_forward::<op::UpdateSettings>(updated.map(view), request).await
    }

    /// Counts the history that has expired by the settings that an update would give.
    pub(in crate::service) async fn preview_retention(
        &self,
        request: v1::UpdateSettingsRequest,
    ) -> Result<v1::RetentionPreview, ApiError> {
        let mut row: SettingsRow = self.ask_local(Request::Settings { stale: false }).await?;
        let (now, begun) = (when::now(), Instant::now());
        if request != v1::UpdateSettingsRequest::default() {
            row.update(&checked(&request)?, row.values.quotas.clone(), now);
        }
        let history = self.history().await?.ok_or_else(ApiError::no_history)?;
        let failed = |error| self.history_failed(&error);
        let mut preview = v1::RetentionPreview::default();
        if let Some(ms) = row.audit_retention_ms() {
            preview.audit_entries =
                history.count_expired_audit(now.minus_ms(ms)).await.map_err(failed)?;
        }
        let Some(retention) = row.retention() else { return Ok(preview) };
        let mut after = String::new();
        while let Some((last, counts)) =
            history.count_expired(now, retention, after).await.map_err(failed)?
        {
            for (status, count) in counts {
                *if status.is_empty() {
                    &mut preview.runs
                } else {
                    preview.tasks.entry(status).or_default()
                } += count;
            }
            (after, preview.stopped) = (last, begun.elapsed() > PREVIEW_MAX);
            if preview.stopped {
                break;
            }
        }
        Ok(preview)
    }
}

fn checked(request: &v1::UpdateSettingsRequest) -> Result<SettingsUpdate, ApiError> {
    let own_quotas = request.namespace_quotas.iter();
    let draft = SettingsDraft {
        notify: request.notify.iter().map(|(event, url)| (&**event, &**url)).collect(),
        late_after_ms: request.late_after,
        node_fault_after_ms: request.node_fault_after,
        ui_url: &request.ui_url,
        retain_ms: request.retain,
        retain_existing: request.retain_existing,
        quotas: QuotasDraft {
            live_tasks_max: request.live_tasks_max,
            dedup_ids_max: request.dedup_ids_max,
            namespace_quota: request.namespace_quota,
            namespace_quotas: own_quotas.map(|(name, bytes)| (&**name, *bytes)).collect(),
            strict_dedup: request.strict_dedup.iter().map(String::as_str).collect(),
        },
        trouble_after_ms: request.trouble_after,
        retain_failed_ms: request.retain_failed,
        retain_audit_ms: request.retain_audit,
        reset: &request.reset,
    };
    draft.check().map_err(|wrong| invalid_fields(&[wrong]))
}

fn view(row: SettingsRow) -> v1::Settings {
    let millis = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    let (values, retention) = (&row.values, row.retention());
    let since = retention.map(|it| it.since).filter(|since| *since != Timestamp::default());
    let own_quotas = values.quotas.namespace_quotas.iter();
    v1::Settings {
        notify: values.notify.named().map(|(event, url)| (event.into(), url.into())).collect(),
        late_after: millis(values.late_after_ms),
        node_fault_after: millis(values.node_fault_after_ms),
        ui_url: values.ui_url.to_string(),
        retain: retention.map(|it| millis(it.retain_ms)),
        retain_starts_at: since.map(Timestamp::as_micros),
        trouble_after: Some(millis(values.trouble_after_ms)),
        retain_failed: values
            .retain_failed_ms
            .map(|ms| if ms == KEEP_FOREVER { RETAIN_FOREVER } else { millis(ms) }),
        retain_audit: row.audit_retention_ms().map(millis),
        notifications_suppressed: row.suppressed,
        live_tasks_max: values.quotas.live_tasks_max,
        dedup_ids_max: values.quotas.dedup_ids_max.unwrap_or(limits::DEDUP_IDS_MAX as u64),
        namespace_quota: values.quotas.namespace_quota,
        namespace_quotas: own_quotas.map(|(name, bytes)| (name.to_string(), *bytes)).collect(),
        strict_dedup: values.quotas.strict_dedup.names().map(String::from).collect(),
    }
}
