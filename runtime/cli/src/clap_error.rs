//! Converts a clap error into the CLI's format of a one-line message and a hint.

use clap::error::ErrorKind;

use crate::failure::Failure;

pub(crate) fn failure(error: &clap::Error) -> Failure {
    let text = error.render().to_string();
    if let ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand =
        error.kind()
    {
        let command = command(&text);
        return Failure::usage(format!("`{command}` requires a subcommand"))
            .hint(format!("run `{command} --help` to list them"));
    }
    let mut lines = text.lines().map(str::trim);
    let message: Vec<_> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    let message = message.join(" ");
    let message = message.strip_prefix("error: ").unwrap_or(&message).to_owned();
    let tip = text.lines().find_map(|line| line.trim().strip_prefix("tip: "));
    // An unknown long option is hardly ever meant as a task id or a queue name.
    let hint = match tip.filter(|tip| !tip.starts_with("to pass '--") || takes_command(&text)) {
        Some(tip) => tip.to_owned(),
        None => format!("run `{} --help` for usage", command(&text)),
    };
    Failure::usage(message).hint(hint)
}

/// Whether the usage line of a clap message ends in a command line after `--`.
fn takes_command(text: &str) -> bool {
    text.lines().any(|line| line.trim().starts_with("Usage: ") && line.contains("-- <"))
}

/// Extracts the command path from the usage line of a clap message.
pub(crate) fn command(text: &str) -> String {
    let usage = text.lines().find_map(|line| line.trim().strip_prefix("Usage: "));
    let mut words = usage.unwrap_or("dtask").split_whitespace().peekable();
    // These binaries insert their only subcommand themselves.
    if let Some(name) = words.next_if(|word| ["dtask-scheduler", "dtask-worker"].contains(word)) {
        return name.to_owned();
    }
    let path: Vec<_> = words.take_while(|word| word.chars().all(char::is_alphanumeric)).collect();
    if path.is_empty() { "dtask".to_owned() } else { path.join(" ") }
}
