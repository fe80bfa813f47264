//! The calendars of `dtask apply`: compares each with its file, applies it, and prunes those that
//! the files no longer contain.

use std::collections::BTreeSet;

use dtask_core::namespace;
use dtask_core::spec::calendars::{Calendar, Calendars, WEEKDAYS};
use dtask_proto::v1;
use serde_json::Value;

use super::prune;
use super::row::{ApplyResult, ApplyRow, Kind, with_retry_hint};
use crate::calendars;
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::files::calendar::{checked, date_fields, ranges, weekday_ranges, window_fields};
use crate::files::diff::Difference;
use crate::files::read::Definitions;
use crate::show::calendars::closed_weekdays;

/// Applies the calendars of the files, and adds a row for each. Returns the calendars that the tasks
/// can use: those that were applied, and those that the tasks name and only the cluster has.
pub(super) async fn apply_all(
    client: &Client,
    files: &Definitions,
    owner: Option<&str>,
    dry_run: bool,
    rows: &mut Vec<ApplyRow>,
) -> Result<Calendars, Failure> {
    let mut known = Calendars::new();
    let mut others: BTreeSet<_> =
        files.tasks.iter().flat_map(|it| calendars::names_of(&it.spec)).collect();
    for wanted in &files.calendars {
        let row = match apply(client, wanted, owner, dry_run).await {
            Ok(row) => row,
            Err(failure) if failure.code == code::UNREACHABLE => return Err(failure),
            Err(failure) => ApplyRow::failed(wanted.name.clone(), &with_retry_hint(failure)),
        };
        if row.result != ApplyResult::Failed {
            calendars::insert(&mut known, &wanted.name, wanted)?;
        }
        others.remove(&wanted.name);
        rows.push(ApplyRow { kind: Kind::Calendar, ..row });
    }
    for name in others {
        if let Some(calendar) = calendars::fetch(client, &name).await? {
            calendars::insert(&mut known, &name, &calendar)?;
        }
    }
    Ok(known)
}

/// Fails if a task names a calendar that [`apply_all`] did not return.
pub(super) fn require(task: &v1::TaskSpec, known: &Calendars) -> Result<(), Failure> {
    let Some(name) = calendars::names_of(task).find(|name| !known.contains_key(&**name)) else {
        return Ok(());
    };
    let why = format!("calendar {name} does not exist or was not applied");
    Err(Failure::usage(why).hint("correct the name, or apply that calendar too"))
}

/// Fetches one calendar, and creates or updates it as needed.
async fn apply(
    client: &Client,
    wanted: &v1::Calendar,
    owner: Option<&str>,
    dry_run: bool,
) -> Result<ApplyRow, Failure> {
    let current = calendars::fetch(client, &wanted.name).await?;
    let mut row = plan(current.as_ref(), wanted, owner)?;
    if !matches!(row.result, ApplyResult::Created | ApplyResult::Updated) {
        return Ok(row);
    }
    let calendar = checked(wanted)?;
    let weekdays = closed_weekdays(&wanted.name, &calendar);
    row.messages.extend(weekdays.map(|text| format!("note: {text}")));
    if let Some(current) = &current {
        let unknown = |why: Failure| vec![format!("cannot check which runs move: {}", why.message)];
        let moved = calendars::moved_runs(client, current, wanted).await.unwrap_or_else(unknown);
        let label = row.label();
        row.messages.extend(moved.iter().map(|text| format!("warning: {label}: {text}")));
    }
    if !dry_run {
        calendars::put(client, wanted, current.map_or(0, |it| it.revision)).await?;
    }
    Ok(row)
}

/// Decides what to do to make the current calendar match its file.
pub(crate) fn plan(
    current: Option<&v1::Calendar>,
    wanted: &v1::Calendar,
    owner: Option<&str>,
) -> Result<ApplyRow, Failure> {
    let row =
        |result| ApplyRow { kind: Kind::Calendar, ..ApplyRow::new(wanted.name.clone(), result) };
    let Some(current) = current else { return Ok(row(ApplyResult::Created)) };
    if let Some(note) = prune::conflict("calendar", &current.owner, &wanted.owner, owner) {
        return Ok(ApplyRow { note, ..row(ApplyResult::Failed) });
    }
    let changes = changes(&checked(current)?, &checked(wanted)?);
    let result = if changes.is_empty() { ApplyResult::Unchanged } else { ApplyResult::Updated };
    Ok(ApplyRow { changes, ..row(result) })
}

/// Lists the changed fields. Each date or window that is removed or added is one difference.
fn changes(current: &Calendar, wanted: &Calendar) -> Vec<Difference> {
    let settings = |it: &Calendar| {
        let days = (0..).zip(WEEKDAYS).filter(|(bit, _)| it.weekdays >> bit & 1_u8 == 1);
        let days: Vec<_> = days.map(|(_, day): (u8, _)| day[..3].to_owned()).collect();
        let covers_until = it.covers_until.map(|day| match it.runs_out_after() {
            Some(_) => day.to_string(),
            None => "forever".to_owned(),
        });
        [Value::from(&*it.owner), weekday_ranges(&days).into(), covers_until.into()]
    };
    let values = settings(current).into_iter().zip(settings(wanted));
    let mut changes: Vec<_> = (["owner", "weekdays", "covers_until"].into_iter().zip(values))
        .filter(|(_, (from, to))| from != to)
        .map(|(field, (from, to))| Difference { field: field.to_owned(), from, to })
        .collect();
    let removed = entries_only_in(current, wanted).map(|(field, it)| (field, it, Value::Null));
    let added = entries_only_in(wanted, current).map(|(field, it)| (field, Value::Null, it));
    let difference = |(field, from, to)| Difference { field: String::from(field), from, to };
    changes.extend(removed.chain(added).map(difference));
    changes
}

/// The dates and windows of `one` that `other` lacks, each with the name of its field.
fn entries_only_in(
    one: &Calendar,
    other: &Calendar,
) -> impl Iterator<Item = (&'static str, Value)> {
    let dates = one.dates().iter().filter(|it| other.dates().binary_search(it).is_err());
    let dates = dates.map(|it| v1::ClosedDate {
        date: it.date.to_string(),
        through: String::new(),
        name: it.name.to_string(),
    });
    let dates = ranges(&dates.collect::<Vec<_>>()).into_iter().map(date_fields);
    let windows = one.windows().iter().filter(|it| other.windows().binary_search(it).is_err());
    let windows = windows.map(|it| {
        let [from, until] = [it.from, it.until].map(|at| Some(at.as_micros()));
        window_fields(&v1::ClosedWindow { from, until, name: it.name.to_string() })
    });
    dates.map(|it| ("dates", it.into())).chain(windows.map(|it| ("windows", it.into())))
}

/// Deletes the owner's calendars that are not in the files, and adds a row for each. `rows` has
/// the results for the tasks, which were applied and pruned before.
pub(super) async fn prune(
    client: &Client,
    owner: &str,
    files: &Definitions,
    dry_run: bool,
    rows: &mut Vec<ApplyRow>,
) -> Result<(), Failure> {
    'listed: for listed in calendars::list(client).await?.calendars {
        // An owner of the same name in another namespace is a different owner.
        if listed.owner != owner || !namespace::of(&listed.name).is_empty() {
            continue;
        }
        // Within a namespace, the files may use the calendar's qualified name.
        for name in files.calendars.iter().map(|it| &*it.name) {
            if name == listed.name
                || namespace::local_name(namespace::of(name), name) == listed.name
                    && calendars::fetch(client, name)
                        .await?
                        .is_some_and(|it| it.name == listed.name)
            {
                continue 'listed;
            }
        }
        // In a dry run, the cluster still lists the schedules that would change or be deleted.
        let changes = |id: &String| {
            let mut own = rows.iter().filter(|row| row.kind == Kind::Task && row.id == *id);
            own.any(|row| matches!(row.result, ApplyResult::Updated | ApplyResult::Removed))
        };
        let mut specs = files.tasks.iter().map(|task| &task.spec);
        let user = specs.find(|spec| calendars::names_of(spec).any(|name| name == listed.name));
        let user =
            user.map(|spec| &spec.id).or_else(|| listed.schedules.iter().find(|id| !changes(id)));
        let deleted = match user {
            Some(task) => Err(Failure::new(
                code::REFUSED,
                format!("not deleted because the schedule {task} uses it"),
            )
            .hint("add the calendar to the files, or remove it from that schedule")),
            None if dry_run => Ok(()),
            None => calendars::delete(client, &listed.name).await.map(drop),
        };
        let row = match deleted {
            Ok(()) => ApplyRow::new(listed.name, ApplyResult::Removed),
            Err(failure) if failure.code == code::UNREACHABLE => return Err(failure),
            Err(failure) => ApplyRow::failed(listed.name, &failure),
        };
        rows.push(ApplyRow { kind: Kind::Calendar, ..row });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::{SourceFile, read};

    fn lines(current: &str, wanted: &str) -> String {
        let [current, wanted] = [current, wanted].map(|fields| {
            let source =
                SourceFile { name: "a.yaml".into(), text: format!("calendar: a\n{fields}") };
            read::definitions(&[source]).expect(fields).calendars.remove(0)
        });
        plan(Some(&current), &wanted, None).expect("both are valid").lines()
    }

    #[test]
    fn other_spelling_order_or_offset_is_not_a_difference() {
        let current = "dates: [2089-01-01, 2089-01-02, 12-25]\n\
                       windows: [{from: 2089-07-01T08:00:00Z, until: 2089-12-01T09:00:00Z}]";
        let wanted = "weekdays: [Friday, mon-thu]\ntimezone: Europe/London\n\
                      dates: [12-25, {date: 2089-01-01, through: 2089-01-02}, 12-25]\n\
                      windows: [{from: 2089-07-01 09:00, until: '2089-12-01T04:00:00-05:00'}]";
        assert_eq!(lines(current, wanted), "");
    }

    #[test]
    fn difference_lists_only_the_changed_entries() {
        let current = "dates: [12-25, 2089-05-01]";
        let wanted = "weekdays: [sun-thu]\ncovers_until: forever\n\
                      dates: [12-25, {date: 2089-04-01, through: 2089-04-04, name: Easter}]\n\
                      windows: [{from: 2089-07-01T08:00:00Z, until: 2089-07-02T08:00:00Z}]";
        let expected = [
            r#"~ calendar a: weekdays ["mon-fri"] -> ["mon-thu","sun"]"#,
            r#"~ calendar a: covers_until (unset) -> "forever""#,
            "~ calendar a: - date 2089-05-01",
            "~ calendar a: + date 2089-04-01 through 2089-04-04 (Easter)",
            "~ calendar a: + from 2089-07-01T08:00:00Z until 2089-07-02T08:00:00Z",
        ];
        assert_eq!(lines(current, wanted), expected.join("\n"));
    }
}
