//! Inspects a shell command line to derive a name. This is a heuristic for ids. The command itself
//! is always copied unchanged.

use std::mem::take;

/// Commands that only prepare for the real one.
const PREPARATIONS: &str = ". : [ [[ cd command export false fi for mkdir pgrep pushd set shopt \
    sleep source test true ulimit umask which";
/// Programs and keywords that run the command in their arguments.
const WRAPPERS: &str = "! { } bash bundle chronic cronic dash do else env exec flock if ionice java \
    nice node nohup npx perl php pipenv poetry python ruby run run-one setsid sh sudo then time \
    timeout uv zsh";
/// Programs whose subcommand describes the job better than their own name.
const DISPATCHERS: &str = "artisan console django-admin drush flask manage occ rails rake";
/// Other programs that often start a crontab command.
const COMMON_PROGRAMS: &str = "aws cat certbot chmod chown cp curl date df docker du echo find git \
    gzip kubectl logger logrotate ls mail make mv mysql mysqldump npm pg_dump printf psql rclone \
    restic rm rsync run-parts scp service ssh su systemctl tar touch wget yarn";
/// Programs that are also common user names.
const ALSO_USERS: &str = "git mail mysql node";
/// How many levels of `sh -c '…'` are inspected.
const DEPTH_MAX: usize = 3;

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|item| item == word)
}

#[derive(Default)]
struct Splitter {
    commands: Vec<Vec<String>>,
    words: Vec<String>,
    word: String,
    /// The next word is the target of a redirection.
    redirects: bool,
}

impl Splitter {
    fn end_word(&mut self) {
        let word = take(&mut self.word);
        if !word.is_empty() && !take(&mut self.redirects) {
            self.words.push(word);
        }
    }

    fn end_command(&mut self) {
        self.end_word();
        self.redirects = false;
        self.commands.push(take(&mut self.words));
    }
}

/// Splits a command line into the words of its simple commands, without redirections.
fn split(line: &str) -> Vec<Vec<String>> {
    let mut splitter = Splitter::default();
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' => splitter.word.extend(chars.next().filter(|c| *c != '\n')),
            '\'' | '"' | '`' => {
                while let Some(inner) = chars.next().filter(|inner| *inner != c) {
                    let escaped = if inner == '\\' && c != '\'' { chars.next() } else { None };
                    splitter.word.push(escaped.unwrap_or(inner));
                }
            }
            '$' if chars.peek() == Some(&'(') => {
                splitter.word.push('$');
                let mut depth = 0;
                for inner in chars.by_ref() {
                    depth += i32::from(inner == '(') - i32::from(inner == ')');
                    if depth == 0 {
                        break;
                    }
                }
            }
            '#' if splitter.word.is_empty() => while chars.next_if(|c| *c != '\n').is_some() {},
            '<' | '>' => {
                if splitter.word.bytes().all(|byte| byte.is_ascii_digit()) {
                    splitter.word.clear();
                }
                splitter.end_word();
                chars.next_if(|c| matches!(c, '&' | '|'));
                splitter.redirects = true;
            }
            '&' if chars.peek() == Some(&'>') => splitter.end_word(),
            '&' | '|' | ';' | '(' | ')' | '\n' => splitter.end_command(),
            c if c.is_whitespace() => splitter.end_word(),
            c => splitter.word.push(c),
        }
    }
    splitter.end_command();
    splitter.commands
}

/// A program's name without its directory, script extension or version.
fn program(word: &str) -> &str {
    let name = word.rsplit('/').find(|part| !part.is_empty()).unwrap_or_default();
    let unversioned = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    if is_in(WRAPPERS, unversioned) {
        return unversioned;
    }
    let extensions = [".sh", ".py", ".pl", ".rb", ".php", ".js", ".jar"];
    extensions.iter().find_map(|extension| name.strip_suffix(extension)).unwrap_or(name)
}

/// Whether a word is a well-known program or shell keyword, and so probably not a user name.
pub(super) fn is_known_program(word: &str) -> bool {
    if is_in(ALSO_USERS, word) {
        return false;
    }
    let lists = [PREPARATIONS, WRAPPERS, DISPATCHERS, COMMON_PROGRAMS];
    lists.iter().any(|list| is_in(list, program(word)))
}

/// The script in `sh -c SCRIPT` and similar commands.
fn inner_script(words: &[String]) -> Option<&str> {
    let runs_scripts = |word: &String| is_in("ash bash dash flock ksh sh su zsh", program(word));
    let is_option =
        |word: &str| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
    let start = words.iter().position(runs_scripts)?;
    words[start..].windows(2).find(|pair| is_option(&pair[0])).map(|pair| pair[1].as_str())
}

/// A short name for what a command line does, such as `backup` or `purge_accounts`.
pub(super) fn describe(line: &str) -> String {
    describe_script(line, 0).unwrap_or_else(|| "task".to_owned())
}

/// Whether `name` leaves out no argument of the command line. Otherwise a similar command, such as the same
/// script with another option, would get the same name.
pub(super) fn is_fully_named(line: &str, name: &str) -> bool {
    last_argument(line, 0).is_some_and(|last| {
        let last = program(&last);
        name == last || name.strip_suffix(last).is_some_and(|program| program.ends_with('-'))
    })
}

/// The last word of the only real command of a script.
fn last_argument(script: &str, depth: usize) -> Option<String> {
    let mut commands = split(script);
    commands.retain(|words| describe_command(words, depth).is_some());
    let [words] = &commands[..] else { return None };
    match inner_script(words).filter(|_| depth < DEPTH_MAX) {
        Some(script) => last_argument(script, depth + 1),
        None => words.last().cloned(),
    }
}

fn describe_script(script: &str, depth: usize) -> Option<String> {
    split(script).iter().find_map(|words| describe_command(words, depth))
}

fn describe_command(words: &[String], depth: usize) -> Option<String> {
    if let Some(script) = inner_script(words).filter(|_| depth < DEPTH_MAX) {
        return describe_script(script, depth + 1);
    }
    let is_subcommand = |word: &&String| {
        word.starts_with(|c: char| c.is_ascii_lowercase())
            && word.chars().all(|c| c.is_ascii_alphabetic() || matches!(c, '_' | '-' | ':'))
    };
    let mut rest = words.iter();
    let name = loop {
        let word = rest.next()?;
        let name = program(word);
        if matches!(word.as_str(), "-u" | "-e") {
            // A user name, or an inline script.
            rest.next();
        } else if name == "flock" {
            rest.find(|word| word.contains(['/', '.']));
        } else if is_in(PREPARATIONS, name) {
            return None;
        } else if !word.starts_with('-')
            && !word.contains('=')
            && name.starts_with(char::is_alphabetic)
            && !is_in(WRAPPERS, name)
        {
            break name;
        }
    };
    let dispatched = words.iter().skip_while(|word| !is_in(DISPATCHERS, program(word))).skip(1);
    if let Some(subcommand) = dispatched.into_iter().find(is_subcommand) {
        return Some(subcommand.clone());
    }
    Some(match rest.next().filter(is_subcommand) {
        Some(subcommand) => format!("{name}-{subcommand}"),
        None => name.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_named_after_its_main_program_or_subcommand() {
        for (command, name) in [
            ("/usr/local/bin/backup.sh --all > /dev/null 2>&1", "backup"),
            ("cd /srv/shop && python3 manage.py purge_accounts", "purge_accounts"),
            ("docker exec app php artisan schedule:run >> /dev/null", "schedule:run"),
            ("/bin/bash -l -c 'cd /app && bundle exec rake db:vacuum'", "db:vacuum"),
            ("test -x /usr/sbin/anacron || { cd / && run-parts --report /etc/d; }", "run-parts"),
            ("flock -n /tmp/a nice -n 10 /opt/index", "index"),
            ("sudo -u app /usr/bin/python3.12 -m reports.daily", "reports.daily"),
            ("sleep $((RANDOM % 60)); A=1 certbot renew -q", "certbot-renew"),
            ("[ -f /etc/x ] && ./sync.py", "sync"),
            ("$HOME/bin/report", "report"),
            ("{ :; }", "task"),
        ] {
            assert_eq!(describe(command), name, "{command}");
        }
    }
}
