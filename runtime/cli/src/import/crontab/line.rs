//! Parses one line of a crontab: a variable, or a schedule with a user, options and a command.

use super::OBVIOUS_USERS;

const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// Parses `NAME = value`, where either side may be quoted.
pub(super) fn variable(line: &str) -> Option<(&str, &str)> {
    fn unquoted(text: &str) -> &str {
        let text = text.trim();
        let within = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
        within('"').or_else(|| within('\'')).unwrap_or(text)
    }
    let (name, value) = line.split_once('=')?;
    let name = unquoted(name);
    let is_name = !name.is_empty() && !name.contains(char::is_whitespace) && !name.contains('*');
    is_name.then(|| (name, unquoted(value)))
}

/// A line that starts with a schedule.
#[derive(Debug)]
pub(super) struct Job<'a> {
    /// Five fields, or one nickname such as `@daily`.
    pub schedule: Vec<&'a str>,
    /// The line starts with `-`, which turns off cronie's syslog message.
    unlogged: bool,
    rest: &'a str,
}

/// The shell command that a crontab job runs.
#[derive(Debug)]
pub(super) struct Command<'a> {
    /// The user of a system crontab's entry.
    pub user: Option<&'a str>,
    pub text: String,
    /// The text after the first `%`.
    pub stdin: Option<String>,
    /// OpenBSD's option `-s`: no run starts while another one is running.
    pub single_instance: bool,
}

impl<'a> Job<'a> {
    /// Splits a trimmed line after its schedule.
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let mut rest = line.strip_prefix('-').unwrap_or(line);
        if !rest.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '*' | '@' | '~')) {
            return None;
        }
        let count = if rest.starts_with('@') { 1 } else { 5 };
        let mut schedule = Vec::new();
        for _ in 0..count {
            let (field, after) = first_word(rest);
            schedule.push(field);
            rest = after;
        }
        // Prose such as `401 Unauthorized: please log in again` is not a schedule.
        let has_hour = schedule.get(1).is_none_or(|hour| !hour.starts_with(char::is_alphabetic));
        let is_complete = !schedule.contains(&"");
        (has_hour && is_complete).then_some(Self {
            schedule,
            unlogged: line.starts_with('-'),
            rest,
        })
    }

    /// The word after the schedule, if it could be a user name that a command follows.
    pub(super) fn user(&self) -> Option<&'a str> {
        let (word, command) = first_word(self.rest);
        // FreeBSD allows `user:group`, and directory services add `@domain`.
        let is_name = word.starts_with(|c: char| c.is_alphabetic() || c == '_')
            && word.chars().all(|c| c.is_alphanumeric() || "_-.:@".contains(c));
        (is_name && !command.is_empty()).then_some(word)
    }

    /// Parses the text after the schedule. `system` specifies whether it starts with a user name,
    /// if that is known. The error is the reason why the job cannot be carried over.
    pub(super) fn command(
        &self,
        system: Option<bool>,
        notes: &mut Vec<String>,
    ) -> Result<Command<'a>, String> {
        if self.schedule[0].eq_ignore_ascii_case("@reboot") {
            return Err("DTask has no equivalent of @reboot; use a service manager".to_owned());
        }
        if is_schedule_field(first_word(self.rest).0) {
            return Err(
                "the schedule has more than five fields, and programs disagree on whether \
                 the extra ones are seconds or years. Write the task by hand: `cron_expr` takes \
                 seconds first and the year last"
                    .to_owned(),
            );
        }
        if self.unlogged {
            notes.push("the leading `-` is not carried over: DTask records every run".to_owned());
        }
        let user = self.resolve_user(system, notes)?;
        let mut rest = if user.is_some() { first_word(self.rest).1 } else { self.rest };
        let mut single_instance = false;
        while let Some(options) = rest.strip_prefix('-') {
            let (options, after) = first_word(options);
            if options.is_empty() || !options.chars().all(|option| "nqs".contains(option)) {
                return Err(
                    "the command starts with an option other than cron's -n, -q or -s".into()
                );
            }
            if options.contains('n') {
                notes.push(
                    "the option -n (mail only on failure) is not carried over; use `notify: \
                     {failure: URL}` instead"
                        .to_owned(),
                );
            }
            if options.contains('q') {
                notes.push("the option -q is not carried over: DTask records every run".to_owned());
            }
            single_instance |= options.contains('s');
            rest = after;
        }
        let (text, stdin) = split_stdin(rest);
        if text.trim().is_empty() || text.starts_with('#') {
            return Err("the entry has no command".to_owned());
        }
        if stdin.is_some() {
            notes.push(
                "as in cron, the command ends at the first `%` and the rest is its input; write \
                 `\\%` in the crontab for a percent sign"
                    .to_owned(),
            );
        }
        Ok(Command { user, text, stdin, single_instance })
    }

    fn resolve_user(
        &self,
        system: Option<bool>,
        notes: &mut Vec<String>,
    ) -> Result<Option<&'a str>, String> {
        let user = match (system, self.user()) {
            (Some(true), None) => {
                return Err(
                    "a system crontab needs a user name and a command after the schedule; \
                     pass `--no-system` if this file has no user names"
                        .to_owned(),
                );
            }
            (Some(true), Some(user)) => user,
            (None, Some(user)) if OBVIOUS_USERS.contains(&user) => user,
            (Some(false) | None, _) => return Ok(None),
        };
        notes.push(format!(
            "the user {user} is not carried over: the command runs as the worker's user"
        ));
        Ok(Some(user))
    }
}

fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

/// Whether a word looks like a day of the week or a year rather than a program.
fn is_schedule_field(word: &str) -> bool {
    word.split([',', '-', '/', '#']).all(|part| {
        let number = part.strip_suffix('L').unwrap_or(part);
        matches!(part, "*" | "?")
            || !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
            || WEEKDAYS.iter().any(|day| part.eq_ignore_ascii_case(day))
    })
}

/// Splits a command at the first `%`. The rest is its input, in which each further `%` ends a line.
/// `\%` is a literal percent sign.
fn split_stdin(text: &str) -> (String, Option<String>) {
    let mut parts = vec![String::new()];
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let Some(part) = parts.last_mut() else { break };
        match c {
            '\\' if chars.peek() == Some(&'%') => part.extend(chars.next()),
            '\\' => {
                part.push(c);
                part.extend(chars.next());
            }
            '%' => parts.push(String::new()),
            c => part.push(c),
        }
    }
    let command = parts.remove(0);
    let mut stdin = parts.join("\n");
    if !stdin.is_empty() && !stdin.ends_with('\n') {
        stdin.push('\n');
    }
    (command, Some(stdin).filter(|_| !parts.is_empty()))
}
