//! An attempt, as its function sees it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use dtask_core::limits::SAVED_BYTES_MAX;
use dtask_core::time::Timestamp;
use dtask_process::work::TaskHandle;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::task::read;
use crate::{CancellationToken, Failure};

/// What a function knows of its attempt, and how it speaks while it runs.
#[derive(Clone, Debug)]
pub struct Context {
    handle: TaskHandle,
    started: Instant,
}

impl Context {
    pub(crate) fn new(handle: TaskHandle) -> Self {
        Self { handle, started: Instant::now() }
    }

    /// The task's id.
    pub fn task_id(&self) -> &str {
        &self.handle.assignment.task_id
    }

    /// Which run of the task, from 1.
    pub fn run(&self) -> u32 {
        self.handle.assignment.run.0
    }

    /// The step's name, in a task that is made of steps.
    pub fn step(&self) -> Option<&str> {
        Some(&*self.handle.assignment.step).filter(|name| !name.is_empty())
    }

    /// Which attempt of the run, from 1.
    pub fn attempt(&self) -> u16 {
        self.handle.assignment.attempt
    }

    /// Rises with every attempt: let your stores refuse a smaller one than they have seen.
    pub fn fencing_token(&self) -> u64 {
        self.handle.assignment.token.0
    }

    /// The fire time, or when the run was asked for. Retries keep it.
    pub fn scheduled_for(&self) -> SystemTime {
        system_time(self.handle.assignment.scheduled_for)
    }

    /// The IANA time zone of the task's schedule, such as `Europe/Paris`, if it has one.
    pub fn timezone(&self) -> Option<&str> {
        Some(&*self.handle.assignment.timezone).filter(|zone| !zone.is_empty())
    }

    /// When the attempt's timeout will have passed.
    pub fn deadline(&self) -> Option<Instant> {
        let ms = Some(self.handle.assignment.run_timeout_ms).filter(|ms| *ms > 0)?;
        self.started.checked_add(Duration::from_millis(ms))
    }

    /// Cancelled when the function is to end: on request, at its deadline, when its lease ends or
    /// its worker leaves. At most 5 s later its future is dropped. Also cancelled once it has ended.
    pub fn cancellation(&self) -> &CancellationToken {
        self.handle.cancellation()
    }

    /// Writes a line to the attempt's log.
    pub async fn log(&self, line: impl Into<String>) {
        self.handle.log(line.into() + "\n").await;
    }

    /// Tells how far it has come, 0 to 100.
    pub async fn progress(&self, percent: u32, note: &str) {
        self.handle.progress(percent, note).await;
    }

    /// Leaves at most 16 KiB of JSON for the next attempt of this run. When the worker is lost, the
    /// saves of its last 13 s may be lost too.
    pub async fn save(&self, data: &impl Serialize) -> Result<(), Failure> {
        let json = serde_json::to_vec(data).map_err(Failure::for_good)?;
        if json.len() > SAVED_BYTES_MAX {
            return Err(Failure::for_good(format!(
                "SAVED_TOO_LARGE: the saved data exceed {SAVED_BYTES_MAX} bytes; store them \
                 elsewhere and save their address"
            )));
        }
        self.handle.save(json).await;
        Ok(())
    }

    /// What an earlier attempt of this run saved. Data that is not a `T` is a retryable failure.
    pub fn saved<T: DeserializeOwned>(&self) -> Result<Option<T>, Failure> {
        read(&self.handle.assignment.saved)
            .map_err(|error| format!("the saved data: {error}").into())
    }

    /// The steps or tasks that this one has waited for, each with how it ended: `succeeded`,
    /// `failed`, `skipped` or `cancelled`.
    pub fn upstreams(&self) -> BTreeMap<String, String> {
        let all: BTreeMap<String, Value> =
            read(&self.handle.assignment.upstreams).unwrap_or_default();
        let status = |one: Value| one["status"].as_str().unwrap_or_default().to_owned();
        all.into_iter().map(|(name, one)| (name, status(one))).collect()
    }

    /// The result of a step or task that this one has waited for; `None` if it did not succeed.
    /// It fails for one that was too large to be handed on. A result that is not a `T` is a retryable
    /// failure.
    pub fn upstream<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Failure> {
        let output = output_among(&self.handle.assignment.upstreams, name)
            .map_err(|why| Failure::for_good(format!("the upstream {name}: {why}")))?;
        let result = output.map(|output| read(output.as_bytes())).transpose();
        result.map_err(|error| format!("the upstream {name}: {error}").into())
    }
}

fn output_among(upstreams: &[u8], name: &str) -> Result<Option<String>, String> {
    let all: Value = read(upstreams).map_err(|error| error.to_string())?;
    let one = all.get(name).ok_or("this task has waited for none of that name")?;
    if one["status"] != "succeeded" {
        return Ok(None);
    }
    let Some(output) = one["output"].as_str() else {
        return Err(format!("its result was not handed on; execution {} has it", one["execution"]));
    };
    Ok(Some(output.to_owned()))
}

pub(crate) fn system_time(moment: Timestamp) -> SystemTime {
    let epoch = Timestamp::from_micros(0);
    SystemTime::UNIX_EPOCH + moment.since(epoch) - epoch.since(moment)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_result_that_is_missing_is_told_from_an_upstream_that_failed() {
        let all = br#"{"a":{"status":"succeeded","output":"[7]"},"b":{"status":"failed"},
            "c":{"status":"succeeded","execution":17}}"#;
        let of = |name| super::output_among(all, name);
        assert_eq!((of("a"), of("b")), (Ok(Some("[7]".to_owned())), Ok(None)));
        assert!(of("c").is_err_and(|why| why.contains("execution 17")) && of("d").is_err());
    }
}
