//! The payloads of notification tasks. They are replicated state, so their wording is frozen like
//! everything in [`crate::stored_text`].
//!
//! Add no sentence here: from feature level 3, store data and build the text when it is read or
//! delivered (decision 36).

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::Serial;
use crate::limits;
use crate::spec::text::JsonString;
use crate::spec::{NotifyEvent, chat};
use crate::state::rows::settings::ClusterFault;
use crate::state::rows::troubles::{TroubleNotice, TroubleRow};
use crate::state::view::RunView;
use crate::time::Timestamp;

/// The characters of a name, type or queue in a text, which must fit in a chat message.
const LABEL_CHARS_MAX: usize = 40;

pub(super) struct Notice {
    pub(super) event: NotifyEvent,
    pub(super) url: Box<str>,
    pub(super) subject: Subject,
    /// Makes the id of the notification task unique.
    pub(super) serial: Serial,
}

/// What a notice is about.
pub(super) enum Subject {
    Run(RunView),
    /// A fire time that has no run yet. The leader has worded the reason. Level 5.
    Held {
        fire_time: Timestamp,
        reason: Box<str>,
    },
}

impl Subject {
    pub(super) const fn run(&self) -> Option<&RunView> {
        match self {
            Self::Run(run) => Some(run),
            Self::Held { .. } => None,
        }
    }
}

/// The details that feature level 2 adds to a notification about a run.
pub(super) struct MessageContext<'a> {
    /// The web UI's URL, or empty.
    pub(super) ui_url: &'a str,
    /// The output of the run's latest attempt.
    pub(super) output: &'a [u8],
    /// The task's name, type and queue. They are set from feature level 3, where the id, the reason
    /// and the log are also never read as Markdown.
    pub(super) labels: Option<[&'a str; 3]>,
}

/// A notification about a run. `context` is `None` at feature level 1.
pub(super) fn run(notice: &Notice, task: &str, context: Option<MessageContext<'_>>) -> String {
    let Notice { event, url, subject, .. } = notice;
    let (run, run_path, scheduled_for, reason) = match subject {
        Subject::Run(RunView { run, scheduled_for, reason, .. }) => {
            (format!("{run}"), format!("/runs/{run}"), scheduled_for, reason)
        }
        Subject::Held { fire_time, reason } => ("null".into(), String::new(), fire_time, reason),
    };
    let escapes_markdown = context.as_ref().is_some_and(|it| it.labels.is_some());
    let [name, cause] = [task, &**reason]
        .map(|text| if escapes_markdown { chat::inline(text) } else { text.into() });
    let mut text = match event {
        _ if subject.run().is_none() => format!("{name}: {cause}"),
        NotifyEvent::Failure => format!("{name}: run {run} failed: {cause}"),
        NotifyEvent::Recovered => format!("{name}: run {run} succeeded, after a failure"),
        NotifyEvent::Late => {
            format!("{name}: run {run} was due at {scheduled_for} and has not started")
        }
        NotifyEvent::Missed => format!(
            "{name}: the fire time {scheduled_for} was missed ({cause}); \
             `dtask task backfill {task} --from {scheduled_for} --to {}` runs it, and a later \
             --to also runs any further missed fire times",
            scheduled_for.plus_micros(1_000_000)
        ),
        NotifyEvent::Overlap => format!(
            "{name}: run {run}, due at {scheduled_for}, has not ended, so later fire times are \
             skipped; `dtask task cancel {task} --run {run}` ends it"
        ),
    };
    let mut fields = format!(
        r#""task":{},"run":{run},"scheduled_for":"{scheduled_for}","reason":{}"#,
        JsonString(task),
        JsonString(reason)
    );
    let Some(MessageContext { ui_url, output, labels }) = context else {
        return request(url, event.name(), &fields, &text);
    };
    // The slash of a namespace is the only character of an id that a path segment cannot hold.
    let link = link(ui_url, &format!("/tasks/{}{run_path}", task.replace('/', "%2F")));
    let log = last_lines(output);
    fields += &format!(r#","log":{}"#, JsonString(&log));
    for (field, value) in ["name", "type", "queue"].into_iter().zip(labels.into_iter().flatten()) {
        fields += &format!(r#","{field}":{}"#, JsonString(value));
        if field != "name" || value != task {
            let shown: String = value.chars().take(LABEL_CHARS_MAX).collect();
            let cut = if shown.len() < value.len() { "..." } else { "" };
            text += &format!("\n{field}: {}{cut}", chat::inline(&shown));
        }
    }
    let block = match escapes_markdown {
        _ if log.is_empty() => None,
        true => Some(chat::block(&log)),
        // The log must not close its own code block.
        false => Some(format!("```\n{}\n```", log.replace("```", "` ` ` "))),
    };
    linked_request(url, event.name(), &fields, &text, link, block)
}

/// A summary of how many notifications of one event the limit suppressed.
pub(super) fn summary(
    url: &str,
    ui_url: &str,
    event: NotifyEvent,
    count: u64,
    since: Timestamp,
) -> String {
    let event = event.name();
    let text = format!(
        "{count} more `{event}` notifications since {since} were suppressed by the rate limit; see \
         `dtask troubles` and `dtask errors`"
    );
    let fields = format!(r#""suppressed_event":"{event}","count":{count},"since":"{since}""#);
    linked_request(url, "suppressed", &fields, &text, link(ui_url, "/"), None)
}

/// A notification about the start or end of a fault.
pub(super) fn fault(
    url: &str,
    ui_url: &str,
    event: &str,
    fault: ClusterFault,
    text: &str,
) -> String {
    let node = if fault.node.0 == 0 { "null".into() } else { format!("{}", fault.node.0) };
    let fields = format!(r#""fault":"{}","node":{node}"#, fault.kind.name());
    linked_request(url, event, &fields, text, link(ui_url, "/cluster"), None)
}

/// A notification about the start or end of a trouble.
pub(super) fn trouble(url: &str, ui_url: &str, event: &str, notice: &TroubleNotice) -> String {
    let TroubleNotice { key, facts: TroubleRow { since, count, error }, text, path, .. } = notice;
    let [queue, kind, error] = [&key.queue, &key.kind, error].map(|text| JsonString(text));
    let group = if key.group == 0 { "null".into() } else { format!(r#""{:012x}""#, key.group) };
    let fields = format!(r#""trouble":"{}","queue":{queue},"type":{kind},"#, key.trouble.name())
        + &format!(r#""count":{count},"since":"{since}","error":{error},"error_group":{group}"#);
    linked_request(url, event, &fields, text, link(ui_url, path), None)
}

fn link(ui_url: &str, path: &str) -> Option<String> {
    (!ui_url.is_empty()).then(|| format!("{ui_url}{path}"))
}

/// A request whose `text` is escaped, and ends with the link and the log.
fn linked_request(
    url: &str,
    event: &str,
    fields: &str,
    text: &str,
    link: Option<String>,
    log_block: Option<String>,
) -> String {
    let lines: Vec<String> =
        [text.into()].into_iter().chain(link.clone()).chain(log_block).collect();
    let link = link.map_or_else(|| "null".into(), |link| format!("{}", JsonString(&link)));
    request(url, event, &format!(r#"{fields},"link":{link}"#), &escape_markup(&lines.join("\n")))
}

fn request(url: &str, event: &str, fields: &str, text: &str) -> String {
    let [url, event, text] = [url, event, text].map(JsonString);
    format!(r#"{{"url":{url},"method":"POST","body":{{"event":{event},{fields},"text":{text}}}}}"#)
}

/// Escapes the three characters that Slack reads as markup, so that an error message cannot mention
/// a channel or disguise a link.
fn escape_markup(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// The end of an attempt's output as text, without color codes and control characters.
fn last_lines(output: &[u8]) -> String {
    // The surplus leaves room for what is removed, and for a character that the cut splits.
    let end = &output[output.len().saturating_sub(8 * limits::NOTIFY_LOG_BYTES_MAX)..];
    let decoded = String::from_utf8_lossy(end);
    let mut chars = decoded.chars().peekable();
    let mut plain = String::new();
    while let Some(next) = chars.next() {
        match next {
            '\x1b' if chars.next_if_eq(&'[').is_some() => {
                while chars.next_if(|it| matches!(it, ' '..='?')).is_some() {}
                chars.next_if(|it| matches!(it, '@'..='~'));
            }
            '\r' if chars.peek() != Some(&'\n') => plain.push('\n'),
            '\n' | '\t' => plain.push(next),
            _ if next.is_control() => {}
            _ => plain.push(next),
        }
    }
    let plain = plain.trim_ascii_end();
    let by_lines = plain.rmatch_indices('\n').nth(limits::NOTIFY_LOG_LINES_MAX - 1);
    let by_bytes =
        plain.ceil_char_boundary(plain.len().saturating_sub(limits::NOTIFY_LOG_BYTES_MAX));
    plain[by_lines.map_or(0, |(at, _)| at + 1).max(by_bytes)..].into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_excerpt_is_bounded_plain_text() {
        let numbered: String = (1..=30).map(|line| format!("{line}\r\n")).collect();
        assert_eq!(last_lines(numbered.as_bytes()), "21\n22\n23\n24\n25\n26\n27\n28\n29\n30");
        assert_eq!(last_lines(b"\x1b[1;31mred\x1b[0m\0 \xff\n\n"), "red \u{fffd}");
        assert_eq!(last_lines("\u{20ac}".repeat(9_000).as_bytes()), "\u{20ac}".repeat(333));
        assert_eq!(last_lines(b""), "");
    }
}
