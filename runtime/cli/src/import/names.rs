//! Turns the names and labels of other schedulers into valid ids, step names and tags. An id
//! depends only on the job's own name, never on the other jobs.

use dtask_core::limits::{NAME_CHARS_MAX, STEP_NAME_CHARS_MAX, TAGS_MAX};
use dtask_core::spec::draft::{check_id, check_name};
use dtask_proto::v1;
use xxhash_rust::xxh3::xxh3_64;

/// The length of the suffix that [`with_hash`] appends: a dash and 8 hex digits.
const SUFFIX_CHARS: usize = 9;

/// The id for a job name: the name itself if it is a valid id.
pub(super) fn id(name: &str) -> String {
    fit(name, NAME_CHARS_MAX)
}

pub(super) fn step(name: &str) -> String {
    fit(name, STEP_NAME_CHARS_MAX)
}

fn fit(name: &str, max: usize) -> String {
    match name.len() <= max && check_id("id", name).is_ok() {
        true => name.to_owned(),
        false => with_hash(&slug(name, max - SUFFIX_CHARS), name),
    }
}

/// Appends a hash of `identity`. Users' ids depend on this function, so its result must not change.
pub(super) fn with_hash(stem: &str, identity: &str) -> String {
    format!("{stem}-{:08x}", xxh3_64(identity.as_bytes()) >> 32)
}

/// At most `max` characters of `text` that form a valid id.
pub(super) fn slug(text: &str, max: usize) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_'));
    let joined = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    let is_punctuation = |c: char| !c.is_ascii_alphanumeric();
    let joined = joined.trim_start_matches(is_punctuation);
    match joined[..joined.len().min(max)].trim_end_matches(is_punctuation) {
        "" => "task".to_owned(),
        slug => slug.to_owned(),
    }
}

/// Sets the task's display name, or adds a note if the name is not valid.
pub(super) fn set_name(task: &mut v1::TaskSpec, name: &str, notes: &mut Vec<String>) {
    match check_name("name", name.trim()) {
        Ok(()) => name.trim().clone_into(&mut task.name),
        Err(_) => notes.push(format!(
            "the name {name:?} is not carried over: a name has at most {NAME_CHARS_MAX} printable \
             characters"
        )),
    }
}

/// Adds tags to the task, and a note for each one that does not fit.
pub(super) fn add_tags(
    task: &mut v1::TaskSpec,
    tags: impl IntoIterator<Item = (String, String)>,
    notes: &mut Vec<String>,
) {
    for (name, value) in tags {
        let is_valid = !matches!(name.as_str(), "" | "<<")
            && !name.contains('=')
            && check_name("tags", &name).and(check_name("tags", &value)).is_ok();
        let reason = match task.tags.get(&name) {
            Some(existing) if *existing == value => continue,
            Some(_) => "the task already has a tag with that name".to_owned(),
            None if !is_valid => "its name or value is not valid in a tag".to_owned(),
            None if task.tags.len() >= TAGS_MAX => format!("a task has at most {TAGS_MAX} tags"),
            None => {
                task.tags.insert(name, value);
                continue;
            }
        };
        notes.push(format!("the label {name:?} is not carried over: {reason}"));
    }
}
