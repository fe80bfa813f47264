//! References to secrets. A task stores only a secret's name, and the worker looks up the value.

/// The start of a URL that is a reference to a secret, as in `secret:slack-ops`.
pub const URL_PREFIX: &str = "secret:";
/// The longest name. A name is also a file name on the worker.
pub const NAME_BYTES_MAX: usize = 128;
/// The rule for names, for error messages. An invalid name is not quoted, as it may be the value.
pub const NAME_RULE: &str = "a secret's name has 1 to 128 letters, digits, `_`, `-` or `.`, and does \
    not start with `.`";

/// Whether `name` can name a secret. A valid name cannot lead out of a directory.
pub fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}
