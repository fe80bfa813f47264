//! Assigns ids to crontab entries, which have no names of their own.
//!
//! A derived id is the name of the script or subcommand. If the name leaves out arguments or is
//! shared by several entries, the id also has a hash of the user and the command. The schedule is
//! not hashed, so a job keeps its id, history and pause when its time changes.

use std::collections::{HashMap, HashSet};

use dtask_client::api::exec;
use dtask_proto::v1;

use super::Options;
use super::line::Command;
use crate::import::report::Entry;
use crate::import::{names, shell};

/// Starts a comment that sets the id of the entry below it.
const ID_COMMENT: &str = "dtask-id:";
/// The longest readable part of an id. It leaves space for a prefix and the hash.
const NAME_CHARS_MAX: usize = 80;

/// The inputs from which the id of an entry is derived.
#[derive(Debug, Default)]
pub(super) struct Identity {
    explicit: Option<String>,
    name: String,
    /// The name leaves out no argument of the command.
    is_fully_named: bool,
    command: String,
}

impl Identity {
    pub(super) fn new(command: &Command<'_>, comments: &[String]) -> Self {
        let explicit = comments.iter().rev().find_map(|comment| comment.strip_prefix(ID_COMMENT));
        let Command { user, text, stdin, .. } = command;
        let (user, stdin) = (user.unwrap_or_default(), stdin.as_deref().unwrap_or_default());
        let name = shell::describe(text);
        Self {
            is_fully_named: stdin.is_empty() && shell::is_fully_named(text, &name),
            explicit: explicit.map(|id| id.trim().to_owned()),
            name: names::slug(&name, NAME_CHARS_MAX),
            command: format!("{user}\n{text}\n{stdin}"),
        }
    }
}

/// Sets the id of every task. Returns the ids of the previous tasks that match no entry.
pub(super) fn assign<'a>(
    entries: &mut [Entry],
    identities: &[Identity],
    options: &Options<'a>,
) -> Vec<&'a str> {
    let mut tasks = Vec::new();
    for (entry, identity) in entries.iter_mut().zip(identities) {
        if let Ok(task) = &mut entry.task {
            task.id = identity.explicit.clone().unwrap_or_default();
            tasks.push((task, &mut entry.notes, identity));
        }
    }
    let mut taken: HashSet<String> = tasks.iter().map(|(task, ..)| task.id.clone()).collect();
    // Exact matches go first, so that entries with the same command do not swap ids.
    for precision in [Precision::Everything, Precision::Schedule, Precision::Command] {
        let mut available: HashMap<String, Vec<&str>> = HashMap::new();
        for task in options.previous.iter().rev().filter(|task| !taken.contains(&task.id)) {
            if let Some(key) = match_key(task, precision) {
                available.entry(key).or_default().push(&task.id);
            }
        }
        if available.is_empty() {
            break;
        }
        for (task, ..) in tasks.iter_mut().filter(|(task, ..)| task.id.is_empty()) {
            if let Some(id) =
                match_key(task, precision).and_then(|it| available.get_mut(&it)?.pop())
            {
                id.clone_into(&mut task.id);
                taken.insert(id.to_owned());
            }
        }
    }
    let previous = options.previous.iter().map(|task| task.id.as_str());
    let unmatched = previous.filter(|id| !taken.contains(*id)).collect();

    let previous_ids: HashSet<&str> =
        options.previous.iter().map(|task| task.id.as_str()).collect();
    let derive = |identity: &Identity, extra: &str| {
        let stem = format!("{}{}", options.prefix, identity.name);
        names::with_hash(&stem, &format!("{}{extra}", identity.command))
    };
    tasks.retain(|(task, ..)| task.id.is_empty());
    let (mut uses, mut names) = (HashMap::<String, usize>::new(), HashMap::<&str, usize>::new());
    for (.., identity) in &tasks {
        *names.entry(&identity.name).or_default() += usize::from(identity.is_fully_named);
        *uses.entry(derive(identity, "")).or_default() += 1;
    }
    let mut copies: HashMap<String, usize> = HashMap::new();
    for (task, notes, identity) in tasks {
        task.id = format!("{}{}", options.prefix, identity.name);
        let is_known = previous_ids.contains(task.id.as_str());
        let is_free = names[identity.name.as_str()] == 1 && !taken.contains(&task.id) && !is_known;
        if identity.is_fully_named && is_free {
            continue;
        }
        task.id = derive(identity, "");
        if uses[&task.id] == 1 && !taken.contains(&task.id) {
            notes.texts.extend(identity.is_fully_named.then(|| format!(
                "another job is also named {}, so the id has a hash of the command. If you applied this \
                 entry under that name before, pass --keep-ids or apply with --prune",
                identity.name
            )));
            continue;
        }
        notes.push(format!(
            "several entries have this command, so the id also depends on the schedule and the \
             variables. A comment `# {ID_COMMENT} NAME` above an entry sets a fixed id"
        ));
        let base = derive(identity, &match_key(task, Precision::Everything).unwrap_or_default());
        // Only identical entries get here twice, so their order does not matter.
        let copy = copies.entry(base.clone()).or_default();
        loop {
            *copy += 1;
            task.id = if *copy == 1 { base.clone() } else { format!("{base}-{copy}") };
            if !taken.contains(&task.id) {
                break;
            }
        }
    }
    unmatched
}

/// How much of two tasks must be equal for them to be the same job.
#[derive(Clone, Copy)]
enum Precision {
    Everything,
    Schedule,
    Command,
}

/// A text that is equal for two tasks if they are the same job.
fn match_key(task: &v1::TaskSpec, precision: Precision) -> Option<String> {
    let payload = exec::parse(&task.payload).ok()?;
    let mut key =
        format!("{}\n{}", payload.argv.last()?, payload.stdin.unwrap_or_default().trim_end());
    if matches!(precision, Precision::Everything | Precision::Schedule) {
        key += &format!("\n{}", task.cron_expr);
    }
    if matches!(precision, Precision::Everything) {
        // Stored tasks that 0.1.0 imported have no SHELL, and must keep their ids.
        let env = payload.env.iter().filter(|(name, _)| *name != "SHELL");
        key.extend(env.map(|(name, value)| format!("\n{name}={value}")));
        key += &format!("\n{}", if task.timezone.is_empty() { "UTC" } else { &task.timezone });
    }
    Some(key)
}
