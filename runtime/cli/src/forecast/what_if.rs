//! The options of `dtask forecast` that change a model, so that it can be compared with a baseline.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dtask_client::api::json::nearest;
use dtask_core::limits::WORKER_SLOTS_MAX;
use dtask_core::namespace;
use dtask_core::spec::text::parse_duration_ms;
use dtask_explain::forecast::{Outcome, Sample};
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;
use dtask_server::convert::views;

use super::calendars;
use super::model::{self, Model, Queue, Task, owner_of};
use crate::client::Client;
use crate::config_as_code::apply::{self, ApplyResult, ApplyRow};
use crate::config_as_code::queues;
use crate::failure::Failure;
use crate::files::declared::Declared;
use crate::files::read::Definitions;
use crate::task::fetch_task;

#[derive(Args, Debug)]
#[command(next_help_heading = "What-ifs")]
pub(super) struct WhatIfs {
    /// Apply these task files or directories to the model, as `dtask apply` would
    #[arg(short, long, value_name = "FILE", num_args = 1..)]
    file: Vec<PathBuf>,
    /// Owner to set on the tasks in the files
    #[arg(long, value_name = "NAME", requires = "file")]
    #[arg(value_parser = crate::task::filter::not_empty)]
    owner: Option<String>,
    /// Remove the owner's schedules that are not in the files (requires --owner)
    #[arg(long, requires = "owner")]
    prune: bool,
    /// Give each worker with this name N slots; 0 removes it
    #[arg(long, value_name = "WORKER=N", value_parser = slots)]
    slots: Vec<(String, u32)>,
    /// Set the concurrency limit of a queue to N, or to `none`
    #[arg(long, value_name = "QUEUE=N", value_parser = limit)]
    limit: Vec<(String, Option<u32>)>,
    /// Multiply every duration by this factor, such as 1.5
    #[arg(long, value_name = "FACTOR", value_parser = permille)]
    pub slower: Option<u32>,
    /// Let every attempt of a task succeed after this long; ID is a name in the TASK column
    #[arg(long, value_name = "ID=DURATION", value_parser = duration)]
    duration: Vec<(String, Duration)>,
}

fn pair<T>(text: &str, value: impl Fn(&str) -> Result<T, String>) -> Result<(String, T), String> {
    let (name, rest) = text.rsplit_once('=').ok_or("write a name, `=` and a value")?;
    Ok((name.to_owned(), value(rest)?))
}

fn slots(text: &str) -> Result<(String, u32), String> {
    let wrong = || format!("use a number of slots from 0 to {WORKER_SLOTS_MAX}");
    pair(text, |it| it.parse().ok().filter(|slots| *slots <= WORKER_SLOTS_MAX).ok_or_else(wrong))
}

fn limit(text: &str) -> Result<(String, Option<u32>), String> {
    pair(text, |value| match (value, value.parse()) {
        ("none", _) => Ok(None),
        (_, Ok(limit @ 1..)) => Ok(Some(limit)),
        _ => Err("use a limit of 1 or more, or `none`".to_owned()),
    })
}

fn duration(text: &str) -> Result<(String, Duration), String> {
    let millis =
        |it: &str| parse_duration_ms("", it).map_err(|it| format!("{}; {}", it.detail, it.hint));
    pair(text, |value| millis(value).map(Duration::from_millis))
}

fn permille(text: &str) -> Result<u32, String> {
    let factor = text.parse::<f64>().ok().filter(|factor| (0.001..=1_000.0).contains(factor));
    let factor = factor.ok_or("use a factor from 0.001 to 1000, such as 1.5")?;
    Ok((factor * 1_000.0).round() as u32)
}

impl WhatIfs {
    /// Gives the baseline the durations that it lacks, so that it does not rest on a guess. Returns
    /// whether any option remains that changes it.
    pub(super) fn complete_baseline(&self, model: &mut Model) -> bool {
        let mut changes = self.file.len() + self.slots.len() + self.limit.len();
        for (name, duration) in &self.duration {
            let mut rows = model.durations.keys().map(|row| &**row);
            let mut arrivals = model.arrivals.iter().filter(|it| !it.attempts.is_empty());
            if rows.any(|row| row == name || owner_of(row) == name || row == owner_of(name))
                || arrivals.any(|arrival| model.templates[arrival.template].id == *name)
            {
                changes += 1;
            } else {
                set_duration(model, name, *duration);
            }
        }
        changes > 0 || self.slower.is_some()
    }

    /// Reads the task files, before any slow work.
    pub(super) fn read_files(&self) -> Result<Definitions, Failure> {
        let wanted = apply::read_wanted(&self.file, self.owner.as_deref(), self.prune)?;
        if wanted.count() == 0 && !self.file.is_empty() && !self.prune {
            let hint = "a task needs an `id` and a `type`; see `dtask export`";
            return Err(Failure::usage("the files contain no tasks").hint(hint));
        }
        Ok(wanted)
    }

    /// Applies the files to a model, and returns the lines that `dtask apply` would print.
    pub(super) async fn apply_files(
        &self,
        model: &mut Model,
        has_hashed_keys: bool,
        wanted: Definitions,
        client: Option<&Client>,
    ) -> Result<Vec<String>, Failure> {
        let ids = model.tasks.iter().map(|task| task.spec.id.clone());
        let indexes: BTreeMap<String, usize> = ids.zip(0..).collect();
        let mut queue_rows = Vec::new();
        for mut wanted in wanted.queues {
            // Within a namespace, the cluster returns local names for qualified ones.
            if let Some(client) = client {
                wanted.name = queues::fetch(client, &wanted.name).await?.name;
            }
            let queue = queue_named(model, &wanted.name);
            queue_rows.push(queues::plan(&queue.view(), &wanted));
            *queue = Queue { paused: queue.paused, ..Queue::from(wanted) };
        }
        let mut rows =
            calendars::apply(model, wanted.calendars, self.owner.as_deref(), client).await?;
        let (calendar_rows, mut named) = (rows.len(), BTreeSet::new());
        for Declared { spec: mut written, paused, .. } in wanted.tasks {
            // A task that is not in the model may still exist: it has ended, or runs only once.
            let mut current = match client.filter(|_| !indexes.contains_key(&written.id)) {
                Some(client) => fetch_task(client, &written.id).await?,
                None => None,
            };
            // Within a namespace, the cluster returns local names for qualified ones.
            if let Some(local) = current.as_ref().map(|it| &it.id).filter(|id| **id != written.id) {
                written.queue =
                    namespace::local_name(namespace::of(&written.id), &written.queue).into();
                written.id.clone_from(local);
            }
            let mut spec = model::strip(written.clone());
            if has_hashed_keys {
                model::hash_keys(&mut spec);
            }
            let index = indexes.get(&spec.id).copied();
            if let Some(at) = index {
                let task = &model.tasks[at];
                // An unchanged interval keeps its fire times, which the model has as `starts_at`.
                if spec.every.is_some() && spec.every == task.spec.every && !task.in_backup {
                    spec.starts_at = spec.starts_at.or(task.spec.starts_at);
                }
                current = Some(as_stored(task)?);
            }
            let is_paused =
                paused.unwrap_or(current.as_ref().is_some_and(|it| it.paused.is_some()));
            // A task from the cluster has its payload and key, and one from the model does not.
            let compared = if index.is_some() { &spec } else { &written };
            let mut row = match apply::refusal(current.as_ref(), compared, self.owner.as_deref()) {
                Some(row) => row,
                None => apply::plan(current, compared, paused, &model.calendars)?,
            };
            // The model's payloads are placeholders, which differ between types.
            row.changes.retain(|change| index.is_none() || !change.field.starts_with("payload"));
            named.insert(spec.id.clone());
            let task = Task { spec, paused: is_paused, in_backup: false };
            match (row.result, index) {
                (ApplyResult::Failed, _) => {
                    let why =
                        format!("`dtask apply` would fail for {}: {}", task.spec.id, row.note);
                    return Err(Failure::usage(why));
                }
                (ApplyResult::Unchanged | ApplyResult::Left | ApplyResult::Removed, _) => continue,
                (ApplyResult::Created | ApplyResult::Updated, Some(at)) => model.tasks[at] = task,
                (ApplyResult::Created | ApplyResult::Updated, None) => model.tasks.push(task),
            }
            rows.push(row);
        }
        let owner = self.owner.as_ref().filter(|_| self.prune);
        let is_pruned = |Task { spec, .. }: &mut Task| {
            owner == Some(&spec.owner)
                && namespace::of(&spec.id).is_empty()
                && !named.contains(&spec.id)
        };
        for Task { spec, in_backup, .. } in model.tasks.extract_if(.., is_pruned) {
            model.removed.extend(in_backup.then(|| spec.id.as_str().into()));
            rows.push(ApplyRow::new(spec.id, ApplyResult::Removed));
        }
        if let Some(owner) = owner {
            rows.extend(calendars::prune(model, owner, &rows[..calendar_rows])?);
        }
        Ok(queue_rows
            .iter()
            .chain(&rows)
            .flat_map(|row| row.lines().lines().map(String::from).collect::<Vec<_>>())
            .collect())
    }

    /// Applies the options other than the files and `--slower`. Fails for an unknown name.
    pub(super) fn apply_options(&self, model: &mut Model) -> Result<(), Failure> {
        for (name, slots) in &self.slots {
            check_name("--slots", "worker", name, model.workers.iter().map(|it| it.name.clone()))?;
            model.workers.iter_mut().filter(|it| it.name == *name).for_each(|it| it.slots = *slots);
        }
        for (name, concurrency) in &self.limit {
            check_name("--limit", "queue", name, queue_names(model))?;
            queue_named(model, name).concurrency = *concurrency;
        }
        for (name, duration) in &self.duration {
            // A backup may have one-off tasks of any type.
            if !name.starts_with('*') || !model.tasks.iter().any(|task| task.in_backup) {
                check_name("--duration", "task", name, row_names(model))?;
            }
            set_duration(model, name, *duration);
        }
        Ok(())
    }
}

fn set_duration(model: &mut Model, name: &str, duration: Duration) {
    model.durations.retain(|row, _| owner_of(row) != name);
    model.durations.insert(name.into(), vec![Sample { duration, outcome: Outcome::Succeeded }]);
    let own = model.arrivals.iter_mut().filter(|it| model.templates[it.template].id == name);
    own.for_each(|arrival| arrival.attempts.clear());
}

/// A task of the model as the cluster would return it.
fn as_stored(task: &Task) -> Result<v1::Task, Failure> {
    let paused = task.paused.then(v1::Pause::default);
    Ok(v1::Task { paused, ..views::from_spec(new_task(task.spec.clone(), String::new)?) })
}

/// The model's queue with this name, which is added if it is missing.
fn queue_named<'a>(model: &'a mut Model, name: &str) -> &'a mut Queue {
    let index = model.queues.iter().position(|queue| queue.name == name).unwrap_or_else(|| {
        model.queues.push(Queue::unlimited(name.to_owned()));
        model.queues.len() - 1
    });
    &mut model.queues[index]
}

fn queue_names(model: &Model) -> impl Iterator<Item = String> {
    let listed = model.queues.iter().map(|queue| queue.name.clone());
    listed.chain(model.specs().flat_map(queues::names_of))
}

/// The names of the tasks, of their steps and of the groups of one-off tasks.
pub(super) fn row_names(model: &Model) -> impl Iterator<Item = String> {
    model.specs().flat_map(|spec| {
        let steps = spec.steps.iter().map(|step| format!("{}~{}", spec.id, step.name));
        steps.chain([spec.id.clone()])
    })
}

/// Fails if `name` is not among the `known` names.
pub(super) fn check_name(
    option: &str,
    noun: &str,
    name: &str,
    known: impl Iterator<Item = String>,
) -> Result<(), Failure> {
    let known: BTreeSet<String> = known.collect();
    if known.contains(name) {
        return Ok(());
    }
    let known: Vec<&str> = known.iter().map(String::as_str).collect();
    let hint = match nearest(name, &known) {
        Some(near) => format!("did you mean `{near}`?"),
        None if known.is_empty() => format!("it has no {noun}s"),
        None => format!("it has {}", known[..known.len().min(10)].join(", ")),
    };
    Err(Failure::usage(format!("{option}: the model has no {noun} {name:?}")).hint(hint))
}
