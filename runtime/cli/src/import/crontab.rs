//! Crontabs, as Vixie's cron and cronie read them. Both have DTask's rules for the two day fields and for
//! clocks that change; the rest is said in each task.

use std::collections::VecDeque;

use dtask_proto::v1;
use dtask_runtime::api::exec::EXEC;
use serde_json::{Map, Value, json};

use super::Entry;
use super::names::Names;

/// What is true of all of them.
pub(super) const HEAD: &str = "\
Written by `dtask import crontab`. Where cron does otherwise than DTask, a task says cron's way:
  misfire: skip    what came due while cron was away is forgotten; by default the latest runs late
  overlap: allow   it starts beside a run that goes on; by default that time is skipped
  max_retries: 0   it is not tried again; by default three times
Take such a line out to have the default. Other than with cron, a command runs on any one worker
(`dtask work --allow-exec`), as that worker's user, in its directory and with its PATH; it is stopped
after 24h, unless `timeout` says otherwise; and its output is not mailed, but kept: `dtask task logs ID`.";

/// Variables that tell cron something, and are no command's.
const OF_CRON: [&str; 7] = [
    "SHELL",
    "CRON_TZ",
    "MAILTO",
    "MAILFROM",
    "CONTENT_TYPE",
    "CONTENT_TRANSFER_ENCODING",
    "RANDOM_DELAY",
];

/// What the lines above an entry have set.
#[derive(Default)]
struct Setting(Vec<(String, String)>);

impl Setting {
    fn set(&mut self, name: String, value: String) {
        self.0.retain(|(known, _)| *known != name);
        self.0.push((name, value));
    }

    fn value(&self, name: &str) -> Option<&str> {
        let value = self.0.iter().find(|(known, _)| known == name).map(|(_, value)| &**value);
        value.filter(|value| !value.is_empty())
    }
}

/// Every entry of a crontab. `zone` is that of its machine; a user stands in each when it is a `system`'s.
pub(super) fn entries(text: &str, zone: &str, system: bool) -> Vec<Entry> {
    let mut setting = Setting::default();
    let mut names = Names::default();
    let mut remarks = VecDeque::new();
    let mut entries = Vec::new();
    // Nobody calls a command `root`.
    let system = system || text.lines().any(|line| user(line) == Some("root"));
    for line in text.lines().map(str::trim) {
        if let Some(remark) = line.strip_prefix('#') {
            remarks.push_back(remark.trim().to_owned());
        } else if line.is_empty() {
            remarks.clear();
        } else if let Some((name, value)) = variable(line) {
            setting.set(name, value);
            remarks.clear();
        } else {
            let mut notes: Vec<_> = remarks.drain(..).collect();
            let task = task(line, system, zone, &setting, &mut names, &mut notes);
            entries.push(Entry { source: line.to_owned(), notes, task });
        }
    }
    entries
}

fn task(
    line: &str,
    system: bool,
    zone: &str,
    setting: &Setting,
    names: &mut Names,
    notes: &mut Vec<String>,
) -> Result<v1::TaskSpec, String> {
    let (when, rest) = schedule(line).ok_or("an entry has five fields and a command")?;
    let command = match system {
        true => {
            let (user, command) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
            notes.push(format!("It ran as the user {user}."));
            command.trim_start()
        }
        false => rest,
    };
    if when.eq_ignore_ascii_case("@reboot") {
        return Err("it ran when its machine started, which is a service manager's work".to_owned());
    }
    let (command, stdin) = percent(command);
    if command.trim().is_empty() {
        return Err("it has no command".to_owned());
    }
    if let Some(to) = setting.value("MAILTO") {
        notes.push(format!("Its output was mailed to {to}."));
    }
    if let Some(minutes) = setting.value("RANDOM_DELAY") {
        notes.push(format!("It began up to {minutes} minutes late, by chance (RANDOM_DELAY)."));
    }
    let mut payload = Map::new();
    let shell = setting.value("SHELL").unwrap_or("/bin/sh");
    payload.insert("argv".to_owned(), json!([shell, "-c", command]));
    let env = setting.0.iter().filter(|(name, _)| !OF_CRON.contains(&&**name));
    let env: Map<_, _> = env.map(|(name, value)| (name.clone(), json!(value))).collect();
    if !env.is_empty() {
        payload.insert("env".to_owned(), env.into());
    }
    if let Some(home) = setting.value("HOME") {
        payload.insert("cwd".to_owned(), home.into());
    }
    if let Some(stdin) = stdin {
        payload.insert("stdin".to_owned(), stdin.into());
    }
    Ok(v1::TaskSpec {
        id: names.of_command(&command),
        r#type: EXEC.to_owned(),
        payload: Value::from(payload).to_string().into(),
        cron_expr: when,
        timezone: setting.value("CRON_TZ").unwrap_or(zone).to_owned(),
        misfire: v1::Misfire::Skip.into(),
        overlap: v1::Overlap::Allow.into(),
        max_retries: Some(0),
        ..v1::TaskSpec::default()
    })
}

/// `NAME = value`, perhaps in quotes. An entry may hold a `=` too, behind a space.
fn variable(line: &str) -> Option<(String, String)> {
    let bare = |text: &str| {
        let text = text.trim();
        let within = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
        within('"').or_else(|| within('\'')).unwrap_or(text).to_owned()
    };
    let (name, value) = line.split_once('=')?;
    let name = bare(name);
    let is_name = !name.is_empty() && !name.contains(char::is_whitespace) && !name.contains('*');
    is_name.then(|| (name, bare(value)))
}

/// When, with one space between its fields, and the rest of the line.
fn schedule(line: &str) -> Option<(String, &str)> {
    // Some crons take a dash there: then they log nothing.
    let mut rest = line.strip_prefix('-').unwrap_or(line);
    let count = if rest.starts_with('@') { 1 } else { 5 };
    let mut fields = Vec::new();
    for _ in 0..count {
        let (field, after) = rest.split_once(char::is_whitespace)?;
        fields.push(field);
        rest = after.trim_start();
    }
    Some((fields.join(" "), rest))
}

/// The word behind the schedule.
fn user(line: &str) -> Option<&str> {
    let line = line.trim();
    if line.starts_with('#') || variable(line).is_some() {
        return None;
    }
    schedule(line)?.1.split_whitespace().next()
}

/// What stands behind the first `%` is the command's input, and each further one ends a line of it;
/// `\%` is a percent sign.
fn percent(text: &str) -> (String, Option<String>) {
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
    let stdin = parts.iter().map(|line| format!("{line}\n")).collect();
    (command, Some(stdin).filter(|_| !parts.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::{Source, read};
    use crate::import::written;

    /// The file that is written, and its tasks.
    #[track_caller]
    fn import(crontab: &str) -> (String, Vec<v1::TaskSpec>) {
        let (text, _) = written("", entries(crontab, "Europe/Paris", false));
        let source = Source { name: "cron.yaml".to_owned(), text: text.clone() };
        let tasks = read::tasks(&[source]).unwrap_or_else(|wrong| panic!("{wrong}\n{text}"));
        (text, tasks)
    }

    fn payload(task: &v1::TaskSpec) -> Value {
        serde_json::from_slice(&task.payload).expect("JSON")
    }

    #[test]
    fn an_entry_becomes_a_task_that_says_what_cron_did() {
        let (text, _) = import("# Every weekday\n30  2 * * 1-5\t/opt/backup.sh --all\n");
        let expected = "\n---\n# Every weekday\nid: backup\ncron_expr: 30 2 * * 1-5\n\
                        timezone: Europe/Paris\nmisfire: skip\noverlap: allow\ntype: exec\n\
                        payload:\n  argv:\n  - /bin/sh\n  - -c\n  - /opt/backup.sh --all\n\
                        max_retries: 0\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn lines_of_the_environment_count_for_what_follows() {
        let crontab = "MAILTO = \"ops@example.com\"\nSHELL=/bin/bash\nA='1 2'\n@daily one\n\
                       CRON_TZ=Asia/Tokyo\nMAILTO=\"\"\nHOME=/srv\n0 9 * * * X=1 two\n";
        let (text, tasks) = import(crontab);
        assert_eq!((&*tasks[0].cron_expr, &*tasks[0].timezone), ("@daily", "Europe/Paris"));
        let one = json!({"argv": ["/bin/bash", "-c", "one"], "env": {"A": "1 2"}});
        assert_eq!(payload(&tasks[0]), one);
        assert_eq!((&*tasks[1].id, &*tasks[1].timezone), ("two", "Asia/Tokyo"));
        assert_eq!(payload(&tasks[1])["cwd"], "/srv");
        assert_eq!(payload(&tasks[1])["argv"][2], "X=1 two");
        assert_eq!(text.matches("ops@example.com").count(), 1, "{text}");
    }

    #[test]
    fn a_percent_sign_begins_the_input() {
        let (_, tasks) = import(r"0 0 * * * mail -s $(date +\%F) bob%Hi Bob,%all \% is well.");
        let expected = json!(["/bin/sh", "-c", "mail -s $(date +%F) bob"]);
        assert_eq!(payload(&tasks[0])["argv"], expected);
        assert_eq!(payload(&tasks[0])["stdin"], "Hi Bob,\nall % is well.\n");
    }

    #[test]
    fn the_system_crontab_names_users() {
        let crontab = "17 *\t* * *\troot    cd / && run-parts --report /etc/cron.hourly\n\
                       */5 * * * * www-data /srv/poll\n";
        let (text, tasks) = import(crontab);
        assert_eq!((&*tasks[0].id, &*tasks[1].id), ("run-parts", "poll"));
        assert!(text.contains("# It ran as the user www-data.\nid: poll"), "{text}");
        assert_eq!(payload(&tasks[1])["argv"][2], "/srv/poll");
    }

    #[test]
    fn what_cannot_be_carried_over_stays_as_a_comment_with_the_reason() {
        let crontab =
            "@reboot /opt/warm-up\n0~59 * * * * /opt/poll\n* * *\n0 0 * * * %x\n1 2 * * * ok\n";
        let (text, tasks) = import(crontab);
        assert_eq!(tasks.len(), 1, "{text}");
        assert!(text.contains("# Not carried over: it ran when its machine started"), "{text}");
        assert!(text.contains("\n#   @reboot /opt/warm-up\n"), "{text}");
        assert!(text.contains("\n#   0~59 * * * * /opt/poll\n"), "{text}");
        assert_eq!(text.matches("Not carried over").count(), 4, "{text}");
    }
}
