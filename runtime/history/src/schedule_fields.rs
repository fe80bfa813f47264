//! The JSON columns `before` and `after` of `dtask_audit`. Their fields have the names and units
//! of the columns of `tasks`, and `schedule` and `conditions` are as in its column `more`.

use dtask_core::spec::draft::keywords::{DST_FOLD, DST_GAP, MISFIRE, OVERLAP};
use dtask_core::spec::{Conditions, Recurrence, RecurrenceRule};
use dtask_core::state::ScheduleFields;
use dtask_core::time::Timestamp;
use serde::{Deserialize, Serialize};
use sqlx::Result;

use super::columns::{self, Columns, keyword, required};
use super::keywords::word;
use super::more::StoredSchedule;
use super::task_options::StoredConditions;

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct StoredFields {
    incarnation: u64,
    revision: u32,
    r#type: Box<str>,
    queue: Box<str>,
    key: Box<str>,
    priority: u8,
    every: Option<u64>,
    starts_at: Option<i64>,
    cron_expr: Option<Box<str>>,
    timezone: Option<Box<str>>,
    dst_gap: Option<Box<str>>,
    dst_fold: Option<Box<str>>,
    misfire: Box<str>,
    catch_up: u64,
    overlap: Box<str>,
    schedule: StoredSchedule,
    conditions: StoredConditions,
}

pub(super) fn write(fields: &ScheduleFields) -> Option<String> {
    let ScheduleFields { incarnation, revision, kind, queue, key, priority, needs, recurrence } =
        fields.clone();
    let Recurrence { rule, misfire, catch_up_ms, overlap, details } = recurrence;
    let mut stored = StoredFields {
        incarnation,
        revision,
        r#type: kind,
        queue,
        key,
        priority,
        misfire: word(&MISFIRE, &misfire).into(),
        catch_up: catch_up_ms,
        overlap: word(&OVERLAP, &overlap).into(),
        schedule: (&details).into(),
        conditions: (&Conditions { needs, ..Conditions::default() }).into(),
        ..StoredFields::default()
    };
    match rule {
        RecurrenceRule::Every { period_ms, start } => {
            (stored.every, stored.starts_at) = (Some(period_ms), start.map(Timestamp::as_micros));
        }
        RecurrenceRule::Cron { expr, zone, gap, fold } => {
            (stored.cron_expr, stored.timezone) = (Some(expr), Some(zone));
            stored.dst_gap = Some(word(&DST_GAP, &gap).into());
            stored.dst_fold = Some(word(&DST_FOLD, &fold).into());
        }
    }
    // Serialization cannot fail, because all map keys are strings.
    serde_json::to_string(&stored).ok()
}

pub(super) fn read(row: &dyn Columns, column: &str) -> Result<Option<Box<ScheduleFields>>> {
    let Some(stored) = columns::json::<StoredFields>(row, column)? else { return Ok(None) };
    let rule = match stored.every {
        Some(period_ms) => {
            RecurrenceRule::Every { period_ms, start: stored.starts_at.map(Timestamp::from_micros) }
        }
        None => RecurrenceRule::Cron {
            expr: required(stored.cron_expr, column)?,
            zone: required(stored.timezone, column)?,
            gap: keyword(&required(stored.dst_gap, column)?, column, &DST_GAP)?,
            fold: keyword(&required(stored.dst_fold, column)?, column, &DST_FOLD)?,
        },
    };
    Ok(Some(Box::new(ScheduleFields {
        incarnation: stored.incarnation,
        revision: stored.revision,
        kind: stored.r#type,
        queue: stored.queue,
        key: stored.key,
        priority: stored.priority,
        needs: Conditions::from(&stored.conditions).needs,
        recurrence: Recurrence {
            rule,
            misfire: keyword(&stored.misfire, column, &MISFIRE)?,
            catch_up_ms: stored.catch_up,
            overlap: keyword(&stored.overlap, column, &OVERLAP)?,
            details: stored.schedule.try_into()?,
        },
    })))
}
