//! Derives ids from idempotency keys that are not valid ids. Resends rely on these ids, so they must
//! be the same in every release.
//!
//! A *step key* is the idempotency key of a durable step, `TASK:RUN:FULL_NAME@DUE`. The API accepts
//! it in place of a task id or a request id. A derived id has no slash, so the key never selects a
//! namespace: the id is qualified and authorized like any other local name.

use dtask_proto::v1;

/// More than any step key, and than any UUID, hash or signature that clients use as a key.
pub(crate) const KEY_BYTES_MAX: usize = 1_024;
pub(crate) const KEY_PREFIX: &str = "key-";
pub(crate) const HASH_PREFIX: &str = "key-hash-";

/// Whether `text` has the form of a step key. No valid id has it, because of the `@`.
pub fn is_step_key(text: &str) -> bool {
    let before_due = text.trim_end_matches(|c: char| c.is_ascii_digit());
    let Some(call) = before_due.strip_suffix('@').or_else(|| before_due.strip_suffix("@-")) else {
        return false;
    };
    let is_in_task = |c: char| c.is_ascii_alphanumeric() || "._:-~/".contains(c);
    let is_run = |(run, name): (&str, &str)| run.parse::<u32>().is_ok() && !name.is_empty();
    // Both the task's id and the step's name may contain colons.
    let mut task = call.char_indices().take_while(|(_, c)| is_in_task(*c));
    before_due.len() < text.len()
        && text.len() <= KEY_BYTES_MAX
        && call.starts_with(|c: char| c.is_ascii_alphanumeric())
        && task.any(|(at, c)| c == ':' && call[at + 1..].split_once(':').is_some_and(is_run))
}

/// The request id for `key`: its bytes in hexadecimal, or a hash if these exceed `max` characters.
pub(crate) fn request_id(key: &[u8], max: usize) -> String {
    if KEY_PREFIX.len() + 2 * key.len() <= max {
        return format!("{KEY_PREFIX}{}", hex::encode(key));
    }
    hashed(key)
}

/// Replaces a step key with the id of the task that it names. Any other text stays as it is.
pub fn resolve_task_id(id: &mut String) {
    if is_step_key(id) {
        *id = hashed(id.as_bytes());
    }
}

/// Applies [`resolve_task_id`] to each task id in a spec.
pub(crate) fn resolve_spec(spec: &mut v1::TaskSpec) {
    resolve_task_id(&mut spec.id);
    spec.after_task.iter_mut().for_each(resolve_task_id);
}

/// A caller who could forge a collision could as well send the other key, so the hash need not be
/// cryptographic.
fn hashed(key: &[u8]) -> String {
    format!("{HASH_PREFIX}{:032x}", xxhash_rust::xxh3::xxh3_128(key))
}

#[cfg(test)]
mod tests {
    use dtask_core::spec::draft::check_id;

    use super::*;

    #[test]
    fn each_step_key_names_a_valid_id_of_its_own() {
        let long = format!("a:1:{}@5", "é".repeat(400));
        let keys = ["a:1:b@5", "a:1:b@-5", "shop/a:1:b@5", "a:x~child.7:2:l/3/é @:%2F#2@5", &long];
        let mut seen = std::collections::BTreeSet::new();
        for key in keys {
            let mut id = key.to_owned();
            resolve_task_id(&mut id);
            assert!(check_id("id", &id).is_ok() && seen.insert(id), "{key}");
        }
    }

    #[test]
    fn other_text_is_no_step_key() {
        let long = format!("a:1:{}@5", "b".repeat(KEY_BYTES_MAX));
        for text in
            ["", "a@5", "a:1:b", "a:1:b@", "a:1:@5", "a:x:b@5", ":1:b@5", "a b:1:c@5", &long]
        {
            assert!(!is_step_key(text), "{text}");
        }
    }
}
