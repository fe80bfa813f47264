//! Lists the audit log.

use dtask_client::api::ApiError;
use dtask_core::spec::RecurrenceRule;
use dtask_core::spec::calendars::Move;
use dtask_core::spec::text::{JsonString, format_duration_ms};
use dtask_core::state::{AuditAction, ScheduleFields};
use dtask_core::time::Timestamp;
use dtask_history::read::{AuditQuery, AuditRow, RESTORE_ACT};
use dtask_proto::v1;

use crate::convert::views::schedule_fields;
use crate::service::page::{PagePosition, cut};
use crate::service::{Api, page};

impl Api {
    pub(in crate::service) async fn audit_entries(
        &self,
        mut request: v1::ListAuditRequest,
    ) -> Result<v1::ListAuditResponse, ApiError> {
        let limit = page::size(request.page_size)?;
        let known = [&AuditAction::ALL.map(|(name, _)| name)[..], &[RESTORE_ACT]].concat();
        if !request.act.is_empty() && !known.contains(&&*request.act) {
            let shown: String = request.act.chars().take(32).collect();
            let hint = format!("use one of {}", known.join(", "));
            return Err(ApiError::invalid("act", format!("{shown:?} is not an action"), hint));
        }
        let token = std::mem::take(&mut request.page_token);
        // The range is not part of the fingerprint, because a relative time differs on each page.
        let (from, to) = (request.from.take(), request.to.take());
        request.page_size = None;
        let fingerprint = page::fingerprint(&request);
        let after = match PagePosition::read(&token, fingerprint)? {
            Some(PagePosition::Audit(at, change)) => Some((at, change)),
            Some(_) | None => None,
        };
        let given = |text: &str| (!text.is_empty()).then(|| text.into());
        let query = AuditQuery {
            from: from.map(Timestamp::from_micros),
            to: to.map(Timestamp::from_micros),
            actor: given(&request.actor),
            target: given(&request.target),
            action: given(&request.act),
            after,
            limit: limit + 1,
        };
        let (history, mut partial) = self.synced_history(request.stale).await?;
        let Some(history) = history else {
            return if partial {
                Ok(v1::ListAuditResponse { partial, ..Default::default() })
            } else {
                Err(ApiError::no_history())
            };
        };
        let rows = self.rows_or_partial(history.audit(query).await, &mut partial);
        let (rows, next) = cut(rows, limit, |row| PagePosition::Audit(row.at, row.change));
        Ok(v1::ListAuditResponse {
            entries: rows.into_iter().map(view).collect(),
            next_page_token: next.map_or_else(String::new, |place| place.token(fingerprint)),
            partial,
        })
    }
}

fn view(row: AuditRow) -> v1::AuditEntry {
    let AuditRow { at, change: _, actor, action, target, detail, before, after, bulk } = row;
    let detail = match before.as_deref() {
        Some(deleted) if *action == *AuditAction::Delete.name() => describe_deleted(deleted),
        _ if *action == *AuditAction::MoveFire.name()
            && let Some((to, moved)) = Move::from_detail(&detail) =>
        {
            format!("fire time {to}, {}", moved.describe(|time| time.to_string()))
        }
        Some(_) | None => dtask_core::stored_text::display_audit(&action, &detail).into_owned(),
    };
    let (bulk_filter, bulk_count) =
        bulk.map(|(filter, count)| (String::from(filter), count)).unzip();
    let bulk_filter = bulk_filter.unwrap_or_default();
    let detail = match bulk_count
        .map(|count| format!("{count} task{}", if count == 1 { "" } else { "s" }))
    {
        Some(tasks) if target.is_empty() => format!("{tasks}: {bulk_filter}"),
        Some(tasks) => format!("in a bulk action on {tasks}: {bulk_filter}"),
        None => detail,
    };
    v1::AuditEntry {
        bulk_count,
        bulk_filter,
        at: at.as_micros(),
        actor: actor.into(),
        detail,
        act: action.into(),
        target: target.into(),
        before: before.map(|fields| schedule_fields(*fields)),
        after: after.map(|fields| schedule_fields(*fields)),
    }
}

/// The detail of a deleted schedule, in the form of an update's detail.
fn describe_deleted(schedule: &ScheduleFields) -> String {
    let rule = match &schedule.recurrence.rule {
        RecurrenceRule::Every { period_ms, .. } => {
            format!("every {}", format_duration_ms(*period_ms))
        }
        RecurrenceRule::Cron { expr, zone, .. } => {
            format!("cron_expr {}; timezone {}", JsonString(expr), JsonString(zone))
        }
    };
    format!("revision {} had {rule}; queue {}", schedule.revision, JsonString(&schedule.queue))
}
