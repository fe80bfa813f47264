//! Converts one Dkron job: its schedule, time window, target nodes and descriptive fields.

use std::collections::HashMap;

use dtask_core::limits::STEP_NAME_CHARS_MAX;
use dtask_core::spec::text::shell_option;
use dtask_core::time::Timestamp;
use dtask_proto::json::moment;
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;

use super::{STATUS_FIELDS, executor};
use crate::import::fields::Fields;
use crate::import::notes::Notes;
use crate::import::{names, report, schedule};

/// The fields that only describe a job or forward its output. A step does not read the first 5.
const HARMLESS: [&str; 6] =
    ["displayname", "owner", "owner_email", "metadata", "timezone", "processors"];

const ALL_NODES: &str = "Dkron ran the job on every matching node, but the task runs on one worker. \
    A task with `broadcast: true` runs on all";

/// A job that can be carried over.
#[derive(Debug)]
pub(super) struct Job {
    pub name: String,
    pub parent: Option<String>,
    pub disabled: bool,
    /// The job as a task. It has no schedule if the job has a parent.
    pub task: v1::TaskSpec,
    pub notes: Notes,
}

/// The period in which Dkron runs a job, in microseconds since the epoch.
struct Window {
    starts_at: Option<i64>,
    expires_at: Option<i64>,
}

impl Job {
    /// Reads a job, or returns the reason why it cannot be carried over. `parents` maps the name of
    /// every job in the input to its `parent_job`.
    pub(super) fn read(
        mut fields: Fields,
        parents: &HashMap<&str, &str>,
        server_zone: &str,
        now: Timestamp,
    ) -> Result<Self, String> {
        let name = fields.text("name")?;
        let parent = Some(fields.text("parent_job")?).filter(|parent| !parent.is_empty());
        let disabled = fields.flag("disabled")?;
        let (task, notes) = Default::default();
        let mut job = Self { name, parent, disabled, task, notes };

        let window = Window {
            starts_at: time(&mut fields, "starts_at")?,
            expires_at: time(&mut fields, "expires_at")?,
        };
        if let Some(end) = window.expires_at.filter(|end| *end < now.as_micros()) {
            return Err(format!("it expired at {} (`expires_at`)", moment::format(end)));
        }
        let forbids_overlap = match fields.text("concurrency")?.as_str() {
            "" | "allow" => false,
            "forbid" => true,
            other => return Err(format!("`concurrency` must be allow or forbid, not {other:?}")),
        };
        if job.parent.is_some() {
            job.read_as_step(&mut fields, &window, forbids_overlap, now)?;
        } else {
            job.read_schedule(&mut fields, server_zone)?;
            job.apply_policies(&mut fields, &window, forbids_overlap, now)?;
            job.read_description(&mut fields)?;
        }
        job.task.id = names::id(&job.name);
        job.task.max_retries = Some(fields.number("retries")?.unwrap_or(0));
        executor::read(&mut fields, &job.name, &mut job.task, &mut job.notes)?;
        job.read_node_tags(&mut fields)?;
        for dependent in fields.texts("dependent_jobs")? {
            if parents.get(dependent.as_str()) != Some(&job.name.as_str()) {
                job.notes.drop_field("dependent_jobs", format!(
                    "`dependent_jobs` lists {dependent}, which is not carried over as a step: the \
                     input has no such job with this `parent_job`"
                ));
            }
        }
        let id = fields.scalar("id")?;
        if !id.is_empty() && id != job.name {
            job.notes.push("`id` is not carried over: Dkron identifies a job by `name`".to_owned());
        }
        fields.skip(&STATUS_FIELDS);
        fields.finish(&HARMLESS, &mut job.notes);
        new_task(job.task.clone(), String::new).map_err(report::describe)?;
        Ok(job)
    }

    /// Reads a dependent job. A step has no schedule or description, so those fields stay unread.
    fn read_as_step(
        &mut self,
        fields: &mut Fields,
        window: &Window,
        forbids_overlap: bool,
        now: Timestamp,
    ) -> Result<(), String> {
        if self.disabled {
            return Err("it is disabled, and a step cannot be imported as paused".to_owned());
        }
        if window.starts_at.is_some_and(|start| start > now.as_micros()) {
            return Err("its `starts_at` is in the future, and a step has no start date".to_owned());
        }
        if fields.flag("ephemeral")? {
            return Err("it is `ephemeral`, and a step cannot be limited to one run".to_owned());
        }
        if window.expires_at.is_some() {
            let text = "`expires_at` is not carried over: a step has no end date";
            self.notes.drop_field("expires_at", text.to_owned());
        }
        if !matches!(fields.text("schedule")?.as_str(), "" | "@manually") {
            self.notes.push(
                "`schedule` is not carried over: Dkron ignores it in a job with a parent"
                    .to_owned(),
            );
        }
        if self.name.len() > STEP_NAME_CHARS_MAX || names::id(&self.name) != self.name {
            self.notes.push(format!("the job's full name is {}", self.name));
        }
        if forbids_overlap {
            self.task.key = names::id(&self.name);
            self.notes.push(
                "`concurrency: forbid` is imported as `key`, so an overlapping run of this step \
                 waits instead of being skipped"
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn read_schedule(&mut self, fields: &mut Fields, server_zone: &str) -> Result<(), String> {
        let (text, job_zone) = (fields.text("schedule")?, fields.text("timezone")?);
        let (inline_zone, text) = schedule::split_zone(&text);
        if text.is_empty() || text == "@manually" {
            return Err("it runs only on request; use `dtask submit` for that".to_owned());
        }
        let applies = !job_zone.is_empty() && !text.starts_with('@');
        let zone = inline_zone.or(applies.then_some(job_zone.as_str()));
        let zone = zone.filter(|zone| *zone != "Local").unwrap_or(server_zone);
        let notes = &mut self.notes.texts;
        self.task = match text.strip_prefix("@at ") {
            Some(at) => v1::TaskSpec { at: Some(moment::parse(at.trim())?), ..Default::default() },
            None if text == "@minutely" => schedule::robfig("* * * * *", 5, zone, notes)?,
            None => schedule::robfig(&resolve_hash(text, &self.name), 6, zone, notes)?,
        };
        if !job_zone.is_empty() && job_zone != "Local" && job_zone != self.task.timezone {
            let reason = match inline_zone {
                _ if self.task.cron_expr.is_empty() => {
                    "it has no effect on @every or @at".to_owned()
                }
                Some(_) => format!("the schedule names the zone {zone}"),
                None => format!("Dkron runs @ schedules in the server's zone, here {zone}"),
            };
            self.notes.push(format!("`timezone` ({job_zone}) is not carried over: {reason}"));
        }
        Ok(())
    }

    fn apply_policies(
        &mut self,
        fields: &mut Fields,
        window: &Window,
        forbids_overlap: bool,
        now: Timestamp,
    ) -> Result<(), String> {
        let ephemeral = fields.flag("ephemeral")?;
        if let Some(at) = self.task.at {
            let outside_window = window.starts_at.is_some_and(|start| at < start)
                || window.expires_at.is_some_and(|end| at > end);
            let reason = if at <= now.as_micros() {
                "its time has passed"
            } else if outside_window {
                "its time is before `starts_at` or after `expires_at`"
            } else if self.disabled {
                "it is disabled, and only a schedule can be created paused"
            } else {
                return Ok(());
            };
            return Err(reason.to_owned());
        }
        (self.task.starts_at, self.task.ends_at) = (window.starts_at, window.expires_at);
        self.task.misfire = v1::Misfire::Skip.into();
        let overlap = if forbids_overlap { v1::Overlap::Skip } else { v1::Overlap::Allow };
        self.task.overlap = overlap.into();
        if self.disabled {
            self.notes
                .push("the job is disabled, so it is imported with `paused: true`".to_owned());
        }
        if ephemeral {
            self.task.max_runs = Some(1);
            self.notes.push(
                "`ephemeral` is imported as `max_runs: 1`, which ends the schedule even if that run \
                 fails. Dkron continues until a run succeeds"
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn read_description(&mut self, fields: &mut Fields) -> Result<(), String> {
        let (id, display_name) = (names::id(&self.name), fields.text("displayname")?);
        if !display_name.is_empty() {
            names::set_name(&mut self.task, &display_name, &mut self.notes.texts);
        } else if id != self.name {
            names::set_name(&mut self.task, &self.name, &mut self.notes.texts);
        }
        // DTask's `owner` decides which `dtask apply --owner` may change a task, so it stays unset.
        let mut tags = Vec::new();
        for key in ["owner", "owner_email"] {
            let value = fields.text(key)?;
            if !value.is_empty() {
                self.notes.push(format!("`{key}` is imported only as a tag; DTask sends no mail"));
                tags.push((key.to_owned(), value));
            }
        }
        tags.extend(fields.pairs("metadata")?);
        names::add_tags(&mut self.task, tags, &mut self.notes.texts);
        Ok(())
    }

    /// Reads `tags`, which select nodes. A value such as `web:2` also limits their number.
    fn read_node_tags(&mut self, fields: &mut Fields) -> Result<(), String> {
        let mut nodes = usize::MAX;
        for (name, value) in fields.pairs("tags")? {
            let (label, count) = value.split_once(':').unzip();
            if let Some(count) = count.filter(|count| !count.contains(':')) {
                nodes = nodes.min(count.parse().unwrap_or(0));
            }
            let label = label.unwrap_or(&value);
            self.notes.push(format!(
                "`tags` is imported as `require`: start a worker with `{}`",
                shell_option("--label", &format!("{name}={label}"))
            ));
            self.task.require.insert(name, label.to_owned());
        }
        match nodes {
            0 => return Err(
                "the job's `tags` select 0 nodes or have an invalid node count, so Dkron never \
                 runs it; correct the count and import again"
                    .into(),
            ),
            1 => {}
            // Dkron's default says nothing about whether the job needs more than one node.
            usize::MAX if self.task.require.is_empty() => self.notes.push(ALL_NODES.to_owned()),
            usize::MAX => self.notes.drop_field("node-count", ALL_NODES.to_owned()),
            _ => {
                let text = format!(
                    "the node count in `tags` ({nodes}) is not carried over: the task runs on one worker"
                );
                self.notes.drop_field("node-count", text);
            }
        }
        Ok(())
    }
}

fn time(fields: &mut Fields, key: &str) -> Result<Option<i64>, String> {
    let text = Some(fields.text(key)?).filter(|text| !text.is_empty());
    text.map(|text| moment::parse(&text).map_err(|error| format!("`{key}`: {error}"))).transpose()
}

/// Replaces each `~` as Dkron does: with the sum of the name's code points, modulo the range.
fn resolve_hash(schedule: &str, name: &str) -> String {
    if schedule.starts_with('@') {
        return schedule.to_owned();
    }
    let sum: u64 = name.chars().map(u64::from).sum();
    let values = [sum % 60, sum % 60, sum % 24, sum % 28 + 1, sum % 12 + 1, sum % 7];
    let fields = schedule.split_whitespace().zip(values.into_iter().cycle());
    fields
        .map(|(field, value)| field.replace('~', &value.to_string()))
        .collect::<Vec<_>>()
        .join(" ")
}
