//! Encodes and decodes the rows of `dtask_waits`, which record why queued runs waited and when the
//! leader changed or was late.

use dtask_core::id::NodeId;
use dtask_core::spec::Rate;
use dtask_core::state::outbox::WaitRow;
use dtask_core::state::{LineDetail, LineReason, OVERDUE_LINE, SlotHolder, WaitEntry, WaitEvent};
use dtask_core::time::Timestamp;
use serde::{Deserialize, Serialize};
use sqlx::Result;

use super::columns::{self, Columns, required};
use super::keywords::{WAITS, word};
use super::tables::BindRow;
use super::task_options::is_default;
use crate::read::LEADER_LINE;

/// The `code` of a leader row.
const LEADER: &str = "leader";
/// The `code` of a row from which the leader was behind with due times.
const OVERDUE: &str = "overdue";
/// The `code` of a line that is empty, or whose reason is unknown.
const NO_REASON: &str = "none";

/// The column `detail`, without default values. Times are in microseconds and durations in
/// milliseconds.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Detail {
    #[serde(skip_serializing_if = "is_default")]
    used: u32,
    #[serde(skip_serializing_if = "is_default")]
    limit: u32,
    /// The number of starts, and their period.
    #[serde(skip_serializing_if = "is_default")]
    rate: Option<(u32, u64)>,
    /// Task ids, each with its number of slots.
    #[serde(skip_serializing_if = "is_default")]
    holders: Vec<(Box<str>, u32)>,
    /// The row has a [`LineDetail`], so all of it holds until the line's next row.
    #[serde(skip_serializing_if = "is_default")]
    exact: bool,
    #[serde(skip_serializing_if = "is_default")]
    silent: Vec<Box<str>>,
    #[serde(skip_serializing_if = "is_default")]
    reserved_for: Option<Box<str>>,
    #[serde(skip_serializing_if = "is_default")]
    priority: u8,
    #[serde(skip_serializing_if = "is_default")]
    node: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    overdue_since: Option<i64>,
    #[serde(skip_serializing_if = "is_default")]
    last_active_at: Option<i64>,
    #[serde(skip_serializing_if = "is_default")]
    stall: bool,
}

pub(super) fn bind<'r>(row: &mut impl BindRow<'r>, WaitRow { number, entry }: &'r WaitRow) {
    let mut detail = Detail::default();
    let (line, code) = match &entry.event {
        WaitEvent::Line { line, reason: None } => (&**line, NO_REASON),
        WaitEvent::Line { line, reason: Some(reason) } => {
            let LineReason { code, used, limit, rate, holders, detail: more } = reason;
            if let Some(LineDetail { silent, reserved_for, priority }) = more.clone() {
                detail = Detail { exact: true, silent, reserved_for, priority, ..detail };
            }
            (detail.used, detail.limit) = (*used, *limit);
            detail.rate = rate.map(|rate| (rate.starts, rate.period_ms));
            detail.holders = holders.iter().map(|it| (it.task.clone(), it.slots)).collect();
            (&**line, word(&WAITS, code))
        }
        WaitEvent::Leader { node, overdue_since, last_active_at, is_stall } => {
            (detail.node, detail.stall) = (Some(node.0), *is_stall);
            detail.overdue_since = overdue_since.map(Timestamp::as_micros);
            detail.last_active_at = Some(last_active_at.as_micros());
            (LEADER_LINE, LEADER)
        }
        WaitEvent::Overdue { is_behind } => {
            (OVERDUE_LINE, if *is_behind { OVERDUE } else { NO_REASON })
        }
    };
    row.time(entry.at).number(*number).text(line).text(code);
    // Serialization cannot fail, because the detail has no maps.
    row.owned_text(serde_json::to_string(&detail).unwrap_or_default());
}

pub(super) fn decode(row: &dyn Columns) -> Result<WaitRow> {
    let detail: Detail = required(columns::json(row, "detail")?, "detail")?;
    let line = columns::text(row, "line")?;
    let event = match row.text("code")? {
        Some(LEADER) => WaitEvent::Leader {
            node: NodeId(required(detail.node, "detail")?),
            overdue_since: detail.overdue_since.map(Timestamp::from_micros),
            last_active_at: Timestamp::from_micros(required(detail.last_active_at, "detail")?),
            is_stall: detail.stall,
        },
        code if *line == *OVERDUE_LINE => WaitEvent::Overdue { is_behind: code == Some(OVERDUE) },
        // A reason that only a newer release knows is unknown here.
        code => {
            let holders =
                detail.holders.into_iter().map(|(task, slots)| SlotHolder { task, slots });
            let code = code.and_then(|code| super::keywords::value(&WAITS, code));
            let reason = code.map(|code| LineReason {
                code,
                used: detail.used,
                limit: detail.limit,
                rate: detail.rate.map(|(starts, period_ms)| Rate { starts, period_ms }),
                holders: holders.collect(),
                detail: detail.exact.then_some(LineDetail {
                    silent: detail.silent,
                    reserved_for: detail.reserved_for,
                    priority: detail.priority,
                }),
            });
            WaitEvent::Line { line, reason }
        }
    };
    let entry = WaitEntry { at: columns::time(row, "at")?, event };
    Ok(WaitRow { number: columns::number(row, "change")?, entry })
}
