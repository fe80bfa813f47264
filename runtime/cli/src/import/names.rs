//! Ids for commands that had none: short, telling, and the same each time the same file is read.

use std::collections::BTreeSet;

/// Programs that run another one: that one names the task.
const WRAPPERS: [&str; 27] = [
    "bash", "cd", "chronic", "command", "docker", "env", "exec", "flock", "ionice", "java", "nice",
    "node", "nohup", "perl", "php", "python", "python3", "root", "ruby", "sh", "sleep", "sudo",
    "test", "time", "timeout", "zsh", "[",
];
/// Longer ones are cut.
const CHARS_MAX: usize = 40;

/// The ids that are taken.
#[derive(Debug, Default)]
pub(super) struct Names(BTreeSet<String>);

impl Names {
    /// An id made of a text, with a number where others have it already.
    pub(super) fn of(&mut self, text: &str) -> String {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        let id: String = text.chars().map(|c| if fits(c) { c } else { '-' }).collect();
        let id: String = id.trim_matches(|c: char| !c.is_ascii_alphanumeric()).to_owned();
        let id: String = id.chars().take(CHARS_MAX).collect();
        let id = if id.is_empty() { "task".to_owned() } else { id };
        let numbered = (2..).map(|number| format!("{id}-{number}"));
        let free = std::iter::once(id.clone()).chain(numbered).find(|id| !self.0.contains(id));
        let free = free.unwrap_or(id);
        self.0.insert(free.clone());
        free
    }

    /// An id for a command of a shell: its first program that does more than to run another.
    pub(super) fn of_command(&mut self, command: &str) -> String {
        let words = command.split(|c: char| c.is_whitespace() || ";&|()'\"`".contains(c));
        let mut skips = false;
        let mut telling = words.filter(|word| !word.is_empty()).filter_map(|word| {
            // What `cd` and `test` are told is no program.
            let argument = std::mem::take(&mut skips);
            let name = word.rsplit('/').find(|part| !part.is_empty())?;
            skips = matches!(name, "cd" | "test" | "[" | "-f" | "-x" | "-d" | "-e");
            let is_program = name.starts_with(|c: char| c.is_ascii_alphabetic());
            let is_other = word.starts_with('-') || word.contains('=') || word.ends_with(".lock");
            let skipped = argument || !is_program || is_other || WRAPPERS.contains(&name);
            (!skipped).then_some(name)
        });
        let name = telling.next().unwrap_or("task");
        let endings = [".sh", ".py", ".pl", ".rb", ".php", ".js"];
        let bare = endings.iter().find_map(|ending| name.strip_suffix(ending)).unwrap_or(name);
        self.of(bare)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_named_by_what_it_does() {
        let mut names = Names::default();
        for (command, id) in [
            ("/usr/local/bin/backup.sh --all > /dev/null 2>&1", "backup"),
            ("cd /srv/shop && php artisan schedule:run >> /dev/null", "artisan"),
            (
                "test -x /usr/sbin/anacron || { cd / && run-parts --report /etc/cron.daily; }",
                "run-parts",
            ),
            ("flock -n /tmp/a.lock nice -n 10 /opt/index", "index"),
            ("A=1 /opt/backup", "backup-2"),
            ("[ -f /etc/x ] && ./sync.py", "sync"),
            ("$HOME/bin/report", "report"),
            ("{ :; }", "task"),
        ] {
            assert_eq!(names.of_command(command), id, "{command}");
        }
        assert_eq!(names.of("Größe: 5"), "Gr--e--5");
    }
}
