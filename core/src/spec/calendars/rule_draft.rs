//! Validates the fields with which a schedule names calendars.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::rule::{CalendarRule, OnClosed};
use crate::spec::cron::CronUnion;
use crate::spec::error::FieldError;
use crate::spec::qualify::check_qualified_id;
use crate::spec::task::{DstFold, DstGap, RecurrenceRule};
use crate::{limits, namespace};

/// An unvalidated [`CalendarRule`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CalendarRuleDraft<'a> {
    pub names: &'a [String],
    pub on_closed: Option<OnClosed>,
    pub business_day: Option<i32>,
}

impl CalendarRuleDraft<'_> {
    /// Validates the fields for the task `id`, which has this rule if it is a schedule.
    pub fn check(
        &self,
        id: &str,
        rule: Option<&RecurrenceRule>,
        has_except: bool,
    ) -> Result<Option<Box<CalendarRule>>, FieldError> {
        if let Self { names: [], on_closed: None, business_day: None } = self {
            return Ok(None);
        }
        let field = if self.business_day.is_some() { "business_day" } else { "on_closed" };
        if self.names.is_empty() {
            let hint = "name a calendar; `dtask calendar list` shows them";
            return Err(FieldError::invalid(field, "requires calendars", hint));
        }
        let Some(RecurrenceRule::Cron { expr, zone, gap, fold }) = rule else {
            let hint =
                "set cron_expr, such as \"0 * * * *\" for every hour, or remove the calendars";
            return Err(FieldError::invalid("calendars", "requires cron_expr", hint));
        };
        let (on_closed, business_day) = (self.on_closed.unwrap_or_default(), self.business_day);
        let rule = CalendarRule { names: self.qualified_names(id)?, on_closed, business_day };
        if !rule.moves() {
            return Ok(Some(Box::new(rule)));
        }
        let (cron, max) = (CronUnion::parse(expr, zone, *gap, *fold)?, limits::MOVED_TIMES_MAX);
        let (detail, hint) = match business_day {
            Some(day) if !(1..=31).contains(&day.unsigned_abs()) => (
                format!("{day} is not a business day of a month"),
                "use 1 to 31, or -1 for the last, -2 for the one before it, and so on",
            ),
            Some(_) if !cron.matches_whole_months() => (
                "cannot be combined with a cron expression that selects days".into(),
                "use * for the day of the month and of the week, as in \"0 9 * * *\"",
            ),
            _ if cron.times_of_day(max + 1).len() > max => (
                format!("can move at most {max} times of day, but the cron expression has more"),
                "fire less often, or use on_closed skip without business_day",
            ),
            _ if has_except => {
                ("cannot be combined with `except`".into(), "add those dates to a calendar instead")
            }
            _ if *gap == DstGap::Skip || *fold == DstFold::Both => (
                "cannot be combined with dst_gap skip or dst_fold both".into(),
                "remove that field; a fire time that can move occurs exactly once",
            ),
            _ => return Ok(Some(Box::new(rule))),
        };
        Err(FieldError::invalid(field, detail, hint))
    }

    fn qualified_names(&self, id: &str) -> Result<Vec<Box<str>>, FieldError> {
        let (count, max) = (self.names.len(), limits::SCHEDULE_CALENDARS_MAX);
        if count > max {
            let detail = format!("names {count} calendars, but the limit is {max}");
            return Err(FieldError::invalid("calendars", detail, "combine some of them"));
        }
        let mut names = Vec::new();
        for name in self.names {
            check_qualified_id("calendars", name)?;
            let qualified = namespace::qualify(namespace::of(id), name);
            if namespace::local_name(namespace::of(id), name).contains('/') {
                let detail = format!("{name} is not in the task's namespace");
                let hint = "create the calendar in the task's namespace";
                return Err(FieldError::invalid("calendars", detail, hint));
            }
            names.push(qualified.into());
        }
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }
}
