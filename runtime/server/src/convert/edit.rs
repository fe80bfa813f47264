//! Merges a partial update into a task's current spec. Omitted fields keep their values.

use bytes::Bytes;
use dtask_client::api::fields::{self, Fields};
use dtask_client::api::{ApiError, combinations, json as body};
use dtask_core::limits;
use dtask_core::spec::conditions::LEVEL_3_MARK;
use dtask_core::spec::task::defaults;
use dtask_proto::fields::{Applies, FIELDS, Field, Role, named};
use dtask_proto::v1;
use prost::Message as _;
use serde_json::json;

/// More list items than any valid task has in total.
const ITEMS_MAX: usize = 110_000;
/// More bytes than any valid task has besides its payload. Steps can be as large as a payload.
const TEXT_BYTES_MAX: usize = 2 * limits::PAYLOAD_BYTES_MAX;

/// Returns the complete spec that results from an update. The caller must validate it like a
/// submit. Fails if the update is too large, or resets an unknown field or one that has no default.
pub fn merge_update(
    task: v1::Task,
    edit: &v1::UpdateTaskRequest,
) -> Result<v1::TaskSpec, ApiError> {
    edit.task.iter().try_for_each(check_lists)?;
    let bytes = edit.encoded_len() - edit.task.as_ref().map_or(0, |task| task.payload.len());
    if bytes > TEXT_BYTES_MAX {
        let detail = format!(
            "the update has {bytes} bytes excluding the payload, but the limit is {TEXT_BYTES_MAX}"
        );
        return Err(ApiError::invalid("task", detail, "shorten the task's names, lists or steps"));
    }
    let mut change = edit.task.clone().unwrap_or_default();
    // The mark alone must not replace the task's notifications.
    change.notify.retain(|event, url| (&**event, &**url) != LEVEL_3_MARK);
    if edit.replace {
        return Ok(v1::TaskSpec { id: task.id, ..change });
    }
    let mut payload = task.payload.clone();
    let mut current = spec_fields(&task)?;
    for field in &edit.reset {
        reset(&mut current, &mut payload, field)?;
    }
    let mut new = fields::of_spec(&change)?;
    new.remove("id");
    let recurred = task.every.is_some() || task.cron_expr.is_some();
    if FIELDS.iter().any(|field| field.role == Role::Timing && new.contains_key(field.name)) {
        // For an interval, `starts_at` is its origin. For a cron schedule it is only a lower limit.
        if new.contains_key("every") != current.contains_key("every") {
            current.remove("starts_at");
        }
        current.retain(|name, _| named(name).is_none_or(|field| field.role != Role::Timing));
    }
    let given = |field: &str| current.contains_key(field) || new.contains_key(field);
    let (every, cron) = (given("every"), given("cron_expr"));
    // Drop the fields that belonged to the replaced schedule. Those of a one-off task stay, so
    // that validation reports them.
    let is_replaced = |field: &Field| match field.role {
        Role::Overlap => recurred != (every || cron),
        // Without them, the schedule would run during a freeze. Validation refuses them instead.
        _ if field.name == "calendars" => false,
        _ => field.applies != Applies::Once && !field.applies.to(every, cron),
    };
    current.retain(|name, _| !named(name).is_some_and(is_replaced));
    // A stored task whose options contradict each other can still have its other fields changed.
    let combines = ["timezone", "overlap", "unique"].iter().any(|it| new.contains_key(*it));
    current.extend(new);
    if !change.payload.is_empty() {
        payload = change.payload;
    }
    let merged = v1::TaskSpec { payload, ..fields::to_spec(&current)? };
    if combines {
        combinations::check(&merged, "")?;
    }
    Ok(merged)
}

/// Limits the lists of an update. It is converted to JSON before validation, and even an empty step
/// takes a kilobyte there.
fn check_lists(spec: &v1::TaskSpec) -> Result<(), ApiError> {
    let of_step = |step: &v1::Step| {
        1 + step.after.len() + step.require.len() + step.prefer.len() + step.no_retry_exit.len()
    };
    let maps = [&spec.tags, &spec.require, &spec.prefer, &spec.notify].map(|map| map.len());
    let lists =
        [spec.no_retry_exit.len(), spec.except.len(), spec.calendars.len(), spec.after_task.len()];
    let items = spec.steps.iter().map(of_step).chain(maps).chain(lists).sum::<usize>();
    if spec.steps.len() <= limits::STEPS_MAX && items <= ITEMS_MAX {
        return Ok(());
    }
    let detail = format!(
        "the task is too large, with {} steps and {items} list items in total",
        spec.steps.len()
    );
    let hint =
        format!("a task can have at most {} steps and {ITEMS_MAX} list items", limits::STEPS_MAX);
    Err(ApiError::invalid("task", detail, hint))
}

/// Returns the spec that would create an identical task.
pub fn spec_of(task: &v1::Task) -> Result<v1::TaskSpec, ApiError> {
    Ok(v1::TaskSpec { payload: task.payload.clone(), ..fields::to_spec(&spec_fields(task)?)? })
}

/// Returns the fields of that spec, except for the payload.
fn spec_fields(task: &v1::Task) -> Result<Fields, ApiError> {
    let mut spec = fields::of_task(task)?;
    if task.name == task.id {
        spec.remove("name");
    }
    if task.cron_expr.is_none() {
        spec.remove("timezone");
    }
    // The default of `backoff_max` depends on `backoff_base`, so it must not become explicit.
    let default =
        i64::try_from(defaults::BACKOFF_MAX_MS).unwrap_or(i64::MAX).max(task.backoff_base);
    if task.backoff_max == default {
        spec.remove("backoff_max");
    }
    // Nor must the default of `catch_up`, which depends on `misfire`.
    let default = i64::try_from(defaults::CATCH_UP_MS).ok();
    if task.misfire() != v1::Misfire::FireOnce && task.catch_up == default {
        spec.remove("catch_up");
    }
    Ok(spec)
}

/// Removes a field, so that its default applies.
fn reset(spec: &mut Fields, payload: &mut Bytes, field: &str) -> Result<(), ApiError> {
    match field {
        "id" | "type" => Err(ApiError::invalid(
            field,
            "cannot be reset because it has no default",
            "omit this field",
        )),
        "payload" => {
            payload.clear();
            Ok(())
        }
        // A task always shows `on_closed` with its calendars. `business_day` stays and is reported,
        // because the schedule would fire every day without it.
        "calendars" => {
            spec.retain(|name, _| name != "calendars" && name != "on_closed");
            Ok(())
        }
        known if named(known).is_some() => {
            spec.remove(known);
            Ok(())
        }
        // Let the spec parser report the unknown field, because it suggests the intended name.
        other => {
            let unknown = json!({ other: null }).to_string();
            body::read::<v1::TaskSpec>(unknown.as_bytes()).map(drop)
        }
    }
}

/// Validates the note of a pause. It must be a single line that is safe to print in a terminal.
pub fn check_note(note: &str) -> Result<(), ApiError> {
    let (bytes, max) = (note.len(), limits::NOTE_BYTES_MAX);
    if bytes > max {
        return Err(ApiError::invalid(
            "note",
            format!("has {bytes} bytes, but the limit is {max}"),
            "shorten it",
        ));
    }
    if note.contains(char::is_control) {
        let hint = "use a single line of printable characters";
        return Err(ApiError::invalid("note", "contains a control character", hint));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dtask_core::spec::NewTask;
    use dtask_core::spec::workflows::steps;

    use super::*;
    use crate::convert::{spec, views};

    fn nightly() -> v1::TaskSpec {
        v1::TaskSpec {
            id: "report".into(),
            r#type: "render".into(),
            payload: bytes::Bytes::from_static(b"{\"pages\":3}"),
            cron_expr: "30 2 * * *".into(),
            timezone: "Europe/Paris".into(),
            misfire: v1::Misfire::Skip.into(),
            no_retry_exit: vec![2],
            ..v1::TaskSpec::default()
        }
    }

    fn task(spec: v1::TaskSpec) -> v1::Task {
        views::from_spec(spec::new_task(spec, String::new).expect("it is legal"))
    }

    #[track_caller]
    fn after(current: v1::TaskSpec, change: v1::TaskSpec, reset: &[&str]) -> v1::Task {
        let reset = reset.iter().map(ToString::to_string).collect();
        let edit = v1::UpdateTaskRequest { task: Some(change), reset, ..Default::default() };
        task(merge_update(task(current), &edit).expect("its fields are known"))
    }

    #[test]
    fn step_merges_its_labels_with_those_of_its_workflow_also_after_an_update() {
        let labels = |text: &str| {
            let pairs = text.split(' ').filter_map(|it| it.split_once('='));
            BTreeMap::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
        };
        let shared = |text| v1::TaskSpec {
            require: labels(text),
            prefer: labels(text),
            ..Default::default()
        };
        let own = labels("disk=ssd gpu=a100");
        let (name, r#type, require, prefer) = ("a".into(), "x".into(), own.clone(), own.clone());
        let steps = vec![v1::Step { name, r#type, require, prefer, ..Default::default() }];
        let first = v1::TaskSpec { id: "w".into(), steps, ..shared("gpu=t4 region=eu") };
        let moved = after(first.clone(), shared("region=us"), &[]);
        for (shown, region) in [(task(first), "eu"), (moved, "us")] {
            assert_eq!((&shown.steps[0].require, &shown.steps[0].prefer), (&own, &own));
            let exported = spec_of(&shown).expect("its fields are known");
            assert_eq!(task(exported.clone()), shown);
            let stored = spec::new_task(exported, String::new).expect("it is legal");
            let mut steps = steps::read(&stored.payload).expect("it is a workflow");
            let step =
                views::from_spec(NewTask { profile: steps.remove(0).work.profile, ..stored });
            let merged = labels(&format!("disk=ssd gpu=a100 region={region}"));
            assert_eq!((&step.require, &step.prefer), (&merged, &merged));
        }
    }

    #[test]
    fn zone_for_an_interval_is_refused() {
        let hourly = v1::TaskSpec {
            every: Some(3_600_000),
            id: "a".into(),
            r#type: "x".into(),
            ..Default::default()
        };
        let change = v1::TaskSpec { timezone: "Europe/Paris".into(), ..Default::default() };
        let edit = v1::UpdateTaskRequest { task: Some(change), ..Default::default() };
        let error = merge_update(task(hourly), &edit).expect_err("it would be ignored");
        assert_eq!(error.0.errors[0].field, "timezone");
    }

    #[test]
    fn omitted_fields_keep_their_values() {
        let unchanged = after(nightly(), v1::TaskSpec::default(), &[]);
        assert_eq!(unchanged, task(nightly()));
        let change = v1::TaskSpec { cron_expr: "0 4 * * *".into(), ..v1::TaskSpec::default() };
        let expected = v1::TaskSpec { cron_expr: "0 4 * * *".into(), ..nightly() };
        assert_eq!(after(nightly(), change, &[]), task(expected));
    }

    #[test]
    fn new_schedule_drops_the_fields_of_the_old_kind() {
        let change = v1::TaskSpec { every: Some(3_600_000), ..v1::TaskSpec::default() };
        let hourly = after(nightly(), change, &[]);
        assert_eq!(hourly.misfire(), v1::Misfire::Skip, "it means the same to both");
        assert_eq!((hourly.every, hourly.cron_expr), (Some(3_600_000), None));
        let origin = v1::TaskSpec { every: Some(60_000), starts_at: Some(0), ..nightly() };
        let origin = v1::TaskSpec { cron_expr: String::new(), timezone: String::new(), ..origin };
        let change = v1::TaskSpec { cron_expr: "@daily".into(), ..v1::TaskSpec::default() };
        let daily = after(origin, change, &[]);
        assert_eq!((daily.starts_at, daily.timezone.as_str()), (None, "UTC"));
    }

    #[test]
    fn one_off_task_keeps_its_debounce_settings() {
        let debounced = v1::TaskSpec {
            cron_expr: String::new(),
            timezone: String::new(),
            misfire: 0,
            key: "customer-7".into(),
            overlap: v1::Overlap::BufferLatest.into(),
            postpone_max: Some(300_000),
            ..nightly()
        };
        let change = v1::TaskSpec { timeout: Some(60_000), ..v1::TaskSpec::default() };
        let changed = after(debounced.clone(), change, &[]);
        assert_eq!(changed, task(v1::TaskSpec { timeout: Some(60_000), ..debounced.clone() }));
        assert_eq!(changed.overlap(), v1::Overlap::BufferLatest);
        let plain = after(debounced, v1::TaskSpec::default(), &["overlap", "postpone_max"]);
        assert_eq!((plain.overlap, plain.postpone_max), (0, None));
    }

    #[test]
    fn larger_backoff_base_raises_the_default_maximum() {
        let change = v1::TaskSpec { backoff_base: Some(3_600_000), ..v1::TaskSpec::default() };
        assert_eq!(after(nightly(), change, &[]).backoff_max, 3_600_000);
    }

    #[test]
    fn default_age_limit_follows_the_misfire_policy() {
        const DAY: Option<i64> = Some(86_400_000);
        let policy = |misfire: v1::Misfire| v1::TaskSpec { misfire: misfire.into(), ..nightly() };
        let (once, all) = (policy(v1::Misfire::FireOnce), policy(v1::Misfire::FireAll));
        assert_eq!(after(nightly(), once.clone(), &[]).catch_up, None);
        let buffered = v1::TaskSpec { overlap: v1::Overlap::BufferAll.into(), ..all };
        assert_eq!(after(once.clone(), buffered, &[]).catch_up, DAY);
        let stored = v1::TaskSpec { catch_up: DAY, ..once.clone() };
        assert_eq!(after(stored.clone(), once.clone(), &[]).catch_up, DAY);
        assert_eq!(after(stored, once, &["catch_up"]).catch_up, None);
    }

    #[test]
    fn every_field_but_id_and_type_can_go_back_to_its_default() {
        let full = v1::TaskSpec {
            name: "n".into(),
            queue: "q".into(),
            priority: Some(9),
            max_retries: Some(5),
            timeout: Some(8),
            owner: "billing".into(),
            tags: [("team".to_owned(), "mail".to_owned())].into(),
            ..nightly()
        };
        let all: Vec<_> = FIELDS.iter().map(|field| field.name).collect();
        let all: Vec<_> = all.into_iter().filter(|name| !matches!(*name, "id" | "type")).collect();
        let plain = v1::TaskSpec {
            id: "report".into(),
            r#type: "render".into(),
            ..v1::TaskSpec::default()
        };
        assert_eq!(after(full.clone(), v1::TaskSpec::default(), &all), task(plain));
        for (field, hint) in [("type", "omit this field"), ("priorty", "did you mean `priority`?")]
        {
            let reset = vec![field.to_owned()];
            let edit = v1::UpdateTaskRequest { reset, ..Default::default() };
            let error = merge_update(task(full.clone()), &edit).expect_err(field);
            assert_eq!(error.0.errors[0].hint, hint);
        }
    }

    #[test]
    fn spec_round_trips_through_a_task() {
        let spaced = Bytes::from_static(b" {\"pages\": 3}\n");
        for spec in [nightly(), v1::TaskSpec { payload: spaced, priority: Some(0), ..nightly() }] {
            let current = task(spec);
            assert_eq!(task(spec_of(&current).expect("its fields are known")), current);
            assert_eq!(
                after(spec_of(&current).expect("known"), v1::TaskSpec::default(), &[]),
                current
            );
        }
    }

    #[test]
    fn note_must_be_one_printable_line() {
        assert!(check_note("holidays, back on 7 January").is_ok());
        assert!(check_note("\u{1b}[2J").is_err());
        assert!(check_note(&"x".repeat(limits::NOTE_BYTES_MAX + 1)).is_err());
    }
}
