//! Shell commands that record their own attempts outside DTask, with fire times and a payload
//! label. [`crate::effects`] is the simpler record that has fencing tokens instead.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;

/// One attempt, as its command recorded it. Times are wall-clock microseconds.
#[derive(Clone, Debug)]
pub struct CommandRecord {
    pub task: String,
    pub run: u32,
    pub attempt: u32,
    /// The run's fire time, or the time at which it was requested.
    pub fire: i64,
    /// The label that identifies the payload.
    pub label: String,
    pub start: i64,
    /// `None` while the command runs, or if it was killed.
    pub end: Option<i64>,
}

/// A shell script that runs `work` and records its start and end. `word` labels the payload.
pub fn command(word: &str, work: &str) -> String {
    let run = "$DTASK_TASK_ID $DTASK_TASK_RUN $DTASK_TASK_ATTEMPT $DTASK_TASK_SCHEDULED_FOR";
    let note = format!("echo \"$1 {run} {word} $(date +%s%6N)\" >> \"$EFFECTS\"");
    format!("note() {{ {note}; }}; note start; {work}; note end")
}

/// Reads the records, sorted by task, run and attempt. Fails if an attempt started twice.
pub fn read(path: &Path) -> Result<Vec<CommandRecord>> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error.into()),
    };
    // The last line may be incomplete.
    let (whole, _) = text.rsplit_once('\n').unwrap_or_default();
    let mut notes = BTreeMap::<(String, u32, u32), CommandRecord>::new();
    for line in whole.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [what, task, run, attempt, fire, label, at] = words[..] else {
            bail!("not a line of such a command: {line}");
        };
        let (run, attempt, at) = (run.parse()?, attempt.parse()?, at.parse()?);
        let key = (task.to_owned(), run, attempt);
        if what == "end" {
            let note = notes.get_mut(&key).with_context(|| format!("no start: {line}"))?;
            note.end = Some(at);
            continue;
        }
        let fire = fire.parse::<Timestamp>()?.as_microsecond();
        let (task, label) = (task.to_owned(), label.to_owned());
        let note = CommandRecord { task, run, attempt, fire, label, start: at, end: None };
        ensure!(notes.insert(key, note).is_none(), "an attempt ran twice: {line}");
    }
    Ok(notes.into_values().collect())
}

/// The highest number of these attempts that ran at the same time.
pub fn max_concurrency<'a>(notes: impl IntoIterator<Item = &'a CommandRecord>) -> i32 {
    let mut steps = Vec::new();
    for note in notes {
        steps.extend([(note.start, 1), (note.end.unwrap_or(i64::MAX), -1)]);
    }
    // At equal times an end sorts first, because it frees the slot.
    steps.sort_unstable();
    let at_work = steps.iter().scan(0, |at_work, (_, step)| {
        *at_work += step;
        Some(*at_work)
    });
    at_work.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_attempts_are_counted() {
        let note = |(start, end)| {
            let (task, label) = (String::new(), String::new());
            CommandRecord { task, run: 1, attempt: 1, fire: 0, label, start, end }
        };
        let most = |spans: &[(i64, Option<i64>)]| {
            max_concurrency(&spans.iter().copied().map(note).collect::<Vec<_>>())
        };
        assert_eq!(most(&[]), 0);
        assert_eq!(most(&[(1, Some(3)), (3, Some(5)), (5, None)]), 1, "one after another");
        assert_eq!(most(&[(1, Some(9)), (2, Some(3)), (4, Some(6)), (5, Some(8))]), 3);
        assert_eq!(most(&[(1, None), (7, None)]), 2, "who has not ended is at work");
    }
}
