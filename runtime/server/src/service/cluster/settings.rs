//! Reads and updates the cluster-wide settings.

use dtask_client::api::ApiError;
use dtask_core::api::{Mutation, Request};
use dtask_core::limits;
use dtask_core::spec::{QuotasDraft, SettingsDraft};
use dtask_core::state::SettingsRow;
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::convert::spec::invalid_fields;
use crate::service::{Api, op};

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
            reset: &request.reset,
        };
        let update = draft.check().map_err(|wrong| invalid_fields(&[wrong]))?;
        let updated = self.ask(Request::Mutate(Mutation::UpdateSettings(Box::new(update)))).await;
        self.or_forward::<op::UpdateSettings>(updated.map(view), request).await
    }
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
        notifications_suppressed: row.suppressed,
        live_tasks_max: values.quotas.live_tasks_max,
        dedup_ids_max: values.quotas.dedup_ids_max.unwrap_or(limits::DEDUP_IDS_MAX as u64),
        namespace_quota: values.quotas.namespace_quota,
        namespace_quotas: own_quotas.map(|(name, bytes)| (name.to_string(), *bytes)).collect(),
        strict_dedup: values.quotas.strict_dedup.names().map(String::from).collect(),
    }
}
