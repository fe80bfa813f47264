//! The calendars of a forecast's model: reads them from a cluster, and applies those of task files.

use std::sync::Arc;

use dtask_core::namespace;
use dtask_core::spec::Recurrence;
use dtask_core::spec::calendars::{CalendarFires, Calendars, StoredCalendar};
use dtask_core::spec::schedule::ParsedRule;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert::calendars::view;

use super::model::Model;
use crate::calendars;
use crate::client::Client;
use crate::config_as_code::apply::{ApplyResult, ApplyRow, Kind};
use crate::config_as_code::calendars::plan;
use crate::failure::Failure;
use crate::files::calendar::checked;

/// Removes the names of holidays and windows, which do not affect when a task runs.
fn strip(mut calendar: v1::Calendar) -> v1::Calendar {
    calendar.dates.iter_mut().for_each(|date| date.name.clear());
    calendar.windows.iter_mut().for_each(|window| window.name.clear());
    calendar
}

/// Adds or replaces a calendar.
pub(super) fn insert(calendars: &mut Calendars, calendar: v1::Calendar) -> Result<(), Failure> {
    let calendar = strip(calendar);
    let updated_at = calendar.updated_at.map_or_else(crate::now, Timestamp::from_micros);
    let stored = StoredCalendar {
        calendar: checked(&calendar)?,
        revision: 1,
        updated_at,
        end_is_ignored: calendar.end_is_ignored,
    };
    calendars.insert(calendar.name.into(), Arc::new(stored));
    Ok(())
}

/// Reads all calendars of a cluster.
pub(super) async fn read(client: &Client) -> Result<Calendars, Failure> {
    let mut calendars = Calendars::new();
    for listed in calendars::list(client).await?.calendars {
        if let Some(calendar) = calendars::fetch(client, &listed.name).await? {
            insert(&mut calendars, calendar)?;
        }
    }
    Ok(calendars)
}

/// The fire times of a schedule that names calendars, not yet placed.
pub(super) fn fires(recurrence: &Recurrence, calendars: &Calendars) -> Option<CalendarFires> {
    recurrence.details.calendar.as_ref()?;
    CalendarFires::new(recurrence, &ParsedRule::new(&recurrence.rule).ok()?, calendars)
}

/// Applies the calendars of files to a model, and returns a row for each, changed or not.
pub(super) async fn apply(
    model: &mut Model,
    wanted: Vec<v1::Calendar>,
    owner: Option<&str>,
    client: Option<&Client>,
) -> Result<Vec<ApplyRow>, Failure> {
    let mut rows = Vec::new();
    for mut wanted in wanted.into_iter().map(strip) {
        // Within a namespace, the cluster returns local names for qualified ones.
        if let Some(client) = client.filter(|_| !model.calendars.contains_key(&*wanted.name))
            && let Some(current) = calendars::fetch(client, &wanted.name).await?
        {
            wanted.name = current.name;
        }
        let current = model.calendars.get(&*wanted.name).map(|it| strip(view(&wanted.name, it)));
        let row = plan(current.as_ref(), &wanted, owner)?;
        match row.result {
            ApplyResult::Failed => return Err(refusal(&wanted.name, &row.note)),
            ApplyResult::Created | ApplyResult::Updated => insert(&mut model.calendars, wanted)?,
            ApplyResult::Unchanged | ApplyResult::Left | ApplyResult::Removed => {}
        }
        rows.push(row);
    }
    Ok(rows)
}

/// The rows of the owner's calendars that `--prune` would delete, because `kept` has no row for
/// them. Fails if a schedule still names one.
pub(super) fn prune(
    model: &Model,
    owner: &str,
    kept: &[ApplyRow],
) -> Result<Vec<ApplyRow>, Failure> {
    let pruned = model.calendars.iter().filter(|(name, it)| {
        *it.calendar.owner == *owner
            && namespace::of(name).is_empty()
            && kept.iter().all(|row| row.id != ***name)
    });
    let row =
        |name: &str| match model.specs().find(|it| calendars::names_of(it).any(|it| it == name)) {
            Some(user) => Err(refusal(name, &format!("the schedule {} uses it", user.id))),
            None => Ok(ApplyRow {
                kind: Kind::Calendar,
                ..ApplyRow::new(name.into(), ApplyResult::Removed)
            }),
        };
    pruned.map(|(name, _)| row(name)).collect()
}

fn refusal(name: &str, why: &str) -> Failure {
    Failure::usage(format!("`dtask apply` would fail for calendar {name}: {why}"))
}

#[cfg(test)]
mod tests {
    use crate::forecast::tests::Folder;

    /// 25 December 2088 is a Saturday.
    const MODEL: &str = "\
workers: [{name: w1, slots: 1, types: [exec]}]
calendars:
- {calendar: bank, owner: ops, dates: [{date: 12-27, name: Secret}]}
schedules:
- {id: deploy, cron_expr: 0 9 * * *, type: exec, calendars: [bank]}
- {id: pay, cron_expr: 0 8 25 * *, type: exec, calendars: [bank], on_closed: next}
durations: {deploy: 1m, pay: 2h}
";
    const WEEK: &str = "--from 2088-12-26T00:00:00Z --for 7d --trials 1";

    #[test]
    fn closed_fire_times_are_neither_runs_nor_skips() {
        let folder = Folder::with(MODEL);
        let report = folder.try_run(&format!("{WEEK} --fail-on skipped>0")).expect("it is valid");
        let [deploy, pay] = ["deploy", "pay"].map(|id| &report.forecast.tasks[id]);
        assert_eq!((deploy.runs.median, deploy.closed.median, deploy.skipped.median), (4, 3, 0));
        assert_eq!((pay.runs.median, report.violations.len()), (1, 0));
        assert!(report.text().contains("; 3 closed fire times"), "{}", report.text());
        // A limit still applies to a task whose fire times are all closed.
        let sunday = "--from 2088-12-26T00:00:00Z --for 1d --fail-on deploy:late>1m";
        assert!(folder.try_run(sunday).is_ok_and(|report| report.violations.is_empty()));
    }

    #[test]
    fn saved_model_has_the_calendars_without_the_names_of_holidays() {
        let folder = Folder::with(MODEL);
        let first = folder.try_run(&format!("{WEEK} --save-model @model.yaml")).expect("valid");
        assert!(!folder.read("model.yaml").contains("Secret"));
        assert_eq!(folder.try_run(WEEK).expect("valid").forecast.tasks, first.forecast.tasks);
    }

    #[test]
    fn calendar_in_a_file_is_a_what_if() {
        let folder = Folder::with(MODEL);
        folder.write("bank.yaml", "{calendar: bank, dates: [12-27, 12-28]}");
        let options = format!("{WEEK} -f @bank.yaml");
        let report = folder.try_run(&format!("{options} --owner ops --prune")).expect("valid");
        assert_eq!(report.changes, ["~ calendar bank: + date 12-28"]);
        let sides = [report.baseline.as_ref().expect("there is a change"), &report.forecast];
        assert_eq!(sides.map(|side| side.tasks["deploy"].runs.median), [4, 3]);
        folder.assert_refused(&options, "would fail for calendar bank");
        folder.write("bank.yaml", "{calendar: other}");
        folder.assert_refused(&format!("{options} --owner ops --prune"), "schedule deploy uses it");
    }

    #[test]
    fn missing_or_invalid_calendar_is_an_error() {
        let folder = Folder::with(&MODEL.replace("calendar: bank", "calendar: other"));
        folder.assert_refused(WEEK, "calendar bank does not exist");
        Folder::with(&MODEL.replace("12-27", "13-27")).assert_refused(WEEK, "model.yaml:3");
    }

    #[test]
    fn clock_change_on_a_closed_day_is_not_listed() {
        let model = MODEL.replace("0 9 * * *", "30 2 * * *, timezone: Europe/Paris");
        let open = model.replace("owner: ops", "weekdays: [mon-sun]");
        let changes = |model: &str| {
            let report = Folder::with(model).try_run("--from 2027-03-27T00:00:00Z --trials 1");
            report.expect("it is valid").clock_changes.len()
        };
        assert_eq!((changes(&model), changes(&open)), (0, 1));
    }
}
