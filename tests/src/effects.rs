//! Reads the executions that test handlers record outside DTask, and checks that none overlap.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

/// One attempt, as its handler recorded it. Times are monotonic nanoseconds.
#[derive(Clone, Debug)]
pub struct HandlerExecution {
    /// The fencing token that the handler was given.
    pub token: u64,
    pub run: u32,
    pub attempt: usize,
    pub start: u64,
    /// The time of the handler's latest line. A running handler writes one every 100 ms.
    pub seen: u64,
    /// `None` while the handler runs, or if it was killed.
    pub end: Option<u64>,
}

/// All effects by task id, in the order of their start.
pub type HandlerExecutions = BTreeMap<String, Vec<HandlerExecution>>;

/// Reads the file that `dtask-effect` appends to.
pub fn read(path: &Path) -> Result<HandlerExecutions> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error.into()),
    };
    let mut effects = HandlerExecutions::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [what, token, task, run, attempt, at] = words[..] else {
            anyhow::bail!("not a line of dtask-effect: {line}");
        };
        let (token, run, at) = (token.parse()?, run.parse()?, at.parse()?);
        let of_task = effects.entry(task.to_owned()).or_default();
        if what == "start" {
            let attempt = attempt.parse()?;
            of_task.push(HandlerExecution { token, run, attempt, start: at, seen: at, end: None });
            continue;
        }
        let effect = of_task
            .iter_mut()
            .find(|effect| effect.token == token && effect.end.is_none())
            .with_context(|| format!("a mark without its start: {line}"))?;
        effect.seen = at;
        if what == "end" {
            effect.end = Some(at);
        }
    }
    Ok(effects)
}

/// S11: at most one live attempt per run, and the tokens of a run strictly increase.
pub fn never_two_at_once(effects: &HandlerExecutions) -> Result<()> {
    for (task, of_task) in effects {
        for (index, later) in of_task.iter().enumerate() {
            for earlier in of_task[..index].iter().filter(|earlier| earlier.run == later.run) {
                ensure!(
                    earlier.token < later.token,
                    "S11: {task} started with token {} after token {}",
                    later.token,
                    earlier.token
                );
                ensure!(
                    earlier.seen <= later.start,
                    "S11: {task} ran twice at the same time: {earlier:?} and {later:?}"
                );
            }
        }
    }
    Ok(())
}

/// The instants at which handlers started, ascending.
pub fn starts(effects: &HandlerExecutions) -> Vec<u64> {
    let mut starts: Vec<u64> = effects.values().flatten().map(|effect| effect.start).collect();
    starts.sort_unstable();
    starts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(triples: &[(u64, u64, u64)]) -> HandlerExecutions {
        let effect = |&(token, start, seen)| HandlerExecution {
            token,
            run: 1,
            attempt: 1,
            start,
            seen,
            end: None,
        };
        HandlerExecutions::from([("t".to_owned(), triples.iter().map(effect).collect())])
    }

    #[test]
    fn an_overlap_is_found() {
        assert!(never_two_at_once(&one(&[(1, 10, 20), (2, 20, 30)])).is_ok());
        assert!(never_two_at_once(&one(&[(1, 10, 21), (2, 20, 30)])).is_err());
    }

    #[test]
    fn a_falling_token_is_found() {
        assert!(never_two_at_once(&one(&[(2, 10, 20), (1, 20, 30)])).is_err());
    }
}
