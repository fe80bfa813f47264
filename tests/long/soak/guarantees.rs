//! Checks the soak test's guarantees against the log that the handlers write outside DTask.

use anyhow::{Context as _, Result, ensure};
use dtask_tests::effects::{HandlerExecution, HandlerExecutions, never_two_at_once};

use super::load::KEYS;

/// A killed worker may not have reported an execution that it logged this shortly before.
const UNREPORTED_NS: u64 = 5_000_000_000;

/// What the clients were promised.
pub(super) struct Expected {
    /// The number of rounds, all of whose commands have succeeded.
    pub(super) rounds: u32,
    /// The number of fire times that passed during the load.
    pub(super) fires: u32,
    pub(super) worker_kills: Vec<u64>,
}

/// The work of round `n` by its id in the log, and the number of executions that it needs.
fn work_of(n: u32) -> [(String, usize); 8] {
    [
        (format!("plain-{n}"), 1),
        (format!("plain-{n}.hook"), 1),
        (format!("dependent-{n}"), 1),
        (format!("retried-{n}"), 2),
        (format!("keyed-{n}"), 1),
        (format!("large-{n}"), 1),
        (format!("durable-{n}.first"), 1),
        (format!("durable-{n}.second"), 1),
    ]
}

impl Expected {
    /// The first piece of work or scheduled run that has not run to its end.
    pub(super) fn first_unfinished(&self, log: &HandlerExecutions) -> Option<String> {
        let is_done = |(id, needed): &(String, usize)| {
            // An attempt whose worker died before the handler started is not in the log.
            let last = log.get(id).and_then(|all| all.last());
            last.is_some_and(|it| it.attempt >= *needed && it.end.is_some())
        };
        let ticks = log.get("tick").map_or(&[][..], Vec::as_slice);
        let has_run = |run: &u32| ticks.iter().any(|it| it.run == *run && it.end.is_some());
        let work = (0..self.rounds).flat_map(work_of).find(|it| !is_done(it)).map(|(id, _)| id);
        work.or_else(|| (1..=self.fires).find(|run| !has_run(run)).map(|run| format!("tick {run}")))
    }

    pub(super) fn check(&self, log: &HandlerExecutions) -> Result<()> {
        let unfinished = self.first_unfinished(log);
        ensure!(unfinished.is_none(), "{unfinished:?} was lost");
        never_two_at_once(log)?;
        for run in 1..=self.fires {
            let all = log["tick"].iter().filter(|it| it.run == run);
            self.check_repeats(&format!("tick {run}"), all, 1)?;
        }
        for n in 0..self.rounds {
            for (id, needed) in work_of(n) {
                self.check_repeats(&id, log[&id].iter(), needed)?;
            }
            ensure!(!log.contains_key(&format!("cancelled-{n}")), "cancelled-{n} has run");
            for (earlier, later) in [
                (format!("plain-{n}"), format!("plain-{n}.hook")),
                (format!("plain-{n}"), format!("dependent-{n}")),
                (format!("durable-{n}.first"), format!("durable-{n}.second")),
            ] {
                let is_ordered = log[&earlier].iter().all(|it| it.seen <= log[&later][0].start);
                ensure!(is_ordered, "{earlier} ran after {later} had started");
            }
        }
        for key in 0..KEYS {
            let rounds = (0..self.rounds).filter(|n| n % KEYS == key);
            let mut all = Vec::from_iter(rounds.flat_map(|n| &log[&format!("keyed-{n}")]));
            all.sort_by_key(|it| it.start);
            let overlap = all.windows(2).find(|pair| pair[0].seen > pair[1].start);
            ensure!(overlap.is_none(), "key k{key} was held twice: {overlap:?}");
        }
        Ok(())
    }

    /// Only the death of a worker may repeat work. Leases outlast the other faults.
    fn check_repeats<'a>(
        &self,
        id: &str,
        all: impl Iterator<Item = &'a HandlerExecution>,
        needed: usize,
    ) -> Result<()> {
        let was_killed = |it: &HandlerExecution| {
            self.worker_kills.iter().any(|kill| it.seen.abs_diff(*kill) <= UNREPORTED_NS)
        };
        let undisturbed = Vec::from_iter(all.filter(|it| !was_killed(it)));
        ensure!(undisturbed.len() <= needed, "{id} was repeated: {undisturbed:?}");
        Ok(())
    }

    /// Tests the checks: each must refuse a log that breaks its guarantee.
    pub(super) fn check_that_forgeries_are_detected(&self, log: &HandlerExecutions) -> Result<()> {
        let first = |id: &str| log[id][0].clone();
        let again = |it: HandlerExecution| {
            let (token, at) = (it.token + 1, it.seen + 1);
            vec![it.clone(), HandlerExecution { token, start: at, seen: at, end: Some(at), ..it }]
        };
        let early = HandlerExecution { start: 0, ..first("dependent-0") };
        for (id, forged, expected) in [
            ("large-0", Vec::new(), "was lost"),
            ("tick", log["tick"][1..].to_vec(), "was lost"),
            ("large-0", again(first("large-0")), "was repeated"),
            ("large-0", vec![first("large-0"); 2], "S11"),
            ("cancelled-0", vec![first("plain-0")], "has run"),
            ("dependent-0", vec![early], "had started"),
            ("keyed-0", vec![first(&format!("keyed-{KEYS}"))], "held twice"),
        ] {
            let mut log = log.clone();
            log.insert(id.to_owned(), forged);
            let error = self.check(&log).err().with_context(|| format!("{id} can be forged"))?;
            ensure!(error.to_string().contains(expected), "{id}: {error}");
        }
        Ok(())
    }
}
