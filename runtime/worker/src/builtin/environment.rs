//! The environment variables of a command: those of the worker's user, and those of the attempt.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr, OsString, c_char};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use dtask_client::clock::{Clock as _, SystemClock};
use dtask_core::frame::Assignment;

/// Variables that every command inherits from the worker.
const INHERITED: [&str; 3] = ["PATH", "HOME", "LANG"];
/// Cron sets this shell for every user. The login shell of a service account is often `nologin`.
const SHELL: &str = "/bin/sh";
/// Space for the strings of one password database entry. glibc suggests 1 KiB.
const ENTRY_BYTES_MAX: usize = 64 << 10;

struct PasswdEntry {
    name: OsString,
    home: OsString,
}

/// The variables that all commands of this worker get. `pass_env` names more variables to inherit.
pub(super) fn base_env(pass_env: &[String]) -> BTreeMap<String, OsString> {
    let uid = rustix::process::geteuid().as_raw();
    compose(uid, account(uid), pass_env, |name| std::env::var_os(name))
}

/// The home directory of the worker's user in the password database, whatever `HOME` is.
pub fn account_home() -> Option<OsString> {
    account(rustix::process::geteuid().as_raw()).map(|entry| entry.home)
}

fn compose(
    uid: u32,
    account: Option<PasswdEntry>,
    pass_env: &[String],
    inherited: impl Fn(&str) -> Option<OsString>,
) -> BTreeMap<String, OsString> {
    let non_empty = |name| inherited(name).filter(|value| !value.is_empty());
    // Containers often run under a user id that has no entry.
    let PasswdEntry { name, home } = account.unwrap_or_else(|| PasswdEntry {
        name: non_empty("LOGNAME").or(non_empty("USER")).unwrap_or(uid.to_string().into()),
        home: "/".into(),
    });
    let names = INHERITED.into_iter().chain(pass_env.iter().map(String::as_str));
    let mut env: BTreeMap<String, OsString> =
        names.filter_map(|name| Some((name.to_owned(), inherited(name)?))).collect();
    for (variable, default) in
        [("LOGNAME", name.clone()), ("USER", name), ("HOME", home), ("SHELL", SHELL.into())]
    {
        let value = env.entry(variable.to_owned()).or_default();
        if value.is_empty() {
            *value = default;
        }
    }
    env
}

/// Looks a user up through the C library, which also finds users from LDAP and other NSS sources.
fn account(uid: u32) -> Option<PasswdEntry> {
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut strings: Vec<c_char> = vec![0; ENTRY_BYTES_MAX];
    let mut found = std::ptr::null_mut();
    // SAFETY: all pointers are valid for writes, and the length is that of `strings`.
    unsafe {
        libc::getpwuid_r(uid, entry.as_mut_ptr(), strings.as_mut_ptr(), strings.len(), &mut found);
    }
    // SAFETY: `found` is null after an error or if there is no entry. Otherwise it points to
    // `entry`, which the call has initialized.
    let entry = unsafe { found.as_ref() }?;
    let text = |field: *const c_char| {
        // SAFETY: a field that is not null is a NUL-terminated string in `strings`.
        let text = (!field.is_null()).then(|| unsafe { CStr::from_ptr(field) })?;
        Some(OsStr::from_bytes(text.to_bytes()).to_owned())
    };
    Some(PasswdEntry { name: text(entry.pw_name)?, home: text(entry.pw_dir)? })
}

/// The variables that describe an attempt (docs/reference/task.md).
pub(super) fn task_env(assignment: &Assignment) -> impl Iterator<Item = (String, OsString)> {
    let deadline = match assignment.run_timeout_ms {
        0 => String::new(),
        ms => (SystemClock.now().wall + Duration::from_millis(ms)).to_string(),
    };
    [
        ("ID", assignment.task_id.to_string()),
        ("NAME", assignment.task_name.to_string()),
        ("RUN", assignment.run.to_string()),
        ("STEP", assignment.step.to_string()),
        ("ATTEMPT", assignment.attempt.to_string()),
        ("FENCING_TOKEN", assignment.token.to_string()),
        ("SCHEDULED_FOR", assignment.scheduled_for.to_string()),
        ("MOVED_FROM", assignment.moved_from.map(|it| it.to_string()).unwrap_or_default()),
        ("TIMEZONE", assignment.timezone.to_string()),
        ("DEADLINE", deadline),
    ]
    .into_iter()
    .map(|(name, value)| (format!("DTASK_TASK_{name}"), value.into()))
}

/// The W3C headers that carry the attempt's trace context. Empty values are left out.
pub(super) fn trace_headers(assignment: &Assignment) -> impl Iterator<Item = (&'static str, &str)> {
    [("traceparent", assignment.trace.parent()), ("tracestate", assignment.trace.state())]
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
}

/// Sets `TRACEPARENT` and `TRACESTATE` in `env`, if the attempt has a trace context.
pub(super) fn trace_env(assignment: &Assignment, env: &mut BTreeMap<String, OsString>) {
    if !assignment.trace.is_empty() {
        // A value inherited through `--pass-env` belongs to another trace.
        env.remove("TRACESTATE");
    }
    env.extend(trace_headers(assignment).map(|(name, it)| (name.to_uppercase(), it.into())));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn composed(
        account: Option<PasswdEntry>,
        pass_env: &[String],
        worker: &[(&str, &str)],
    ) -> String {
        let inherited = |name: &str| {
            worker.iter().find(|(key, _)| *key == name).map(|(_, value)| OsString::from(value))
        };
        let env = compose(1234, account, pass_env, inherited);
        let lines = env.iter().map(|(name, value)| format!("{name}={}", value.display()));
        lines.collect::<Vec<_>>().join(" ")
    }

    fn backup() -> Option<PasswdEntry> {
        Some(PasswdEntry { name: "backup".into(), home: "/var/backups".into() })
    }

    #[test]
    fn user_variables_come_from_the_password_database() {
        let expected = "HOME=/var/backups LOGNAME=backup SHELL=/bin/sh USER=backup";
        assert_eq!(composed(backup(), &[], &[]), expected);
        let stale = [("HOME", ""), ("USER", "root"), ("SHELL", "/bin/zsh")];
        assert_eq!(composed(backup(), &[], &stale), expected);
        assert_eq!(account(0).expect("root has an entry").name, "root");
    }

    #[test]
    fn home_and_passed_variables_of_the_worker_take_precedence() {
        let worker = [("HOME", "/srv"), ("SHELL", "/bin/zsh")];
        assert_eq!(
            composed(backup(), &["SHELL".into()], &worker),
            "HOME=/srv LOGNAME=backup SHELL=/bin/zsh USER=backup"
        );
    }

    #[test]
    fn user_without_an_entry_still_gets_all_variables() {
        assert_eq!(composed(None, &[], &[]), "HOME=/ LOGNAME=1234 SHELL=/bin/sh USER=1234");
        let named = composed(None, &[], &[("USER", "app")]);
        assert_eq!(named, "HOME=/ LOGNAME=app SHELL=/bin/sh USER=app");
    }
}
