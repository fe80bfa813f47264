//! Responds to a command line that clap does not accept: prints the help or version, or reports the
//! error with a suggested correction.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use dtask_core::spec::text::shell_quote;

use super::failure::Failure;
use super::show::out;
use crate::clap_error::{command, failure};
use crate::config::File;
use crate::{Program, help};

/// Prints the help or version, or converts the error to a failure. If the invalid value came from
/// the configuration file, the hint names its line.
pub(crate) fn explain(
    program: Program,
    error: &clap::Error,
    file: &File,
    words: &[OsString],
) -> Result<(), Failure> {
    if let ErrorKind::DisplayHelp | ErrorKind::DisplayVersion = error.kind() {
        let page = (error.kind() == ErrorKind::DisplayHelp).then(|| help::page(program, words));
        return out::text(page.flatten().unwrap_or_else(|| error.render().to_string()).trim_end());
    }
    let failure = suggest_own_term(error)
        .or_else(|| suggest_nested_command(error))
        .or_else(|| suggest_correction(error, words))
        .unwrap_or_else(|| failure(error));
    match config_location(&failure.message, file, words) {
        Some(location) => {
            Err(Failure { hint: format!("this value is set in {location}"), ..failure })
        }
        None => Err(failure),
    }
}

/// Translates a word that other schedulers use, for which clap's similar spelling would mislead.
fn suggest_own_term(error: &clap::Error) -> Option<Failure> {
    let unknown = match error.kind() {
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        _ => None,
    };
    let hint = match (command(&error.render().to_string()).as_str(), &*unknown?.to_string()) {
        ("dtask submit", "--delay" | "--countdown") => "to delay a task, use --in, as in --in 10m",
        ("dtask", "schedule" | "schedules") | ("dtask cron", "add" | "create" | "list") => {
            "a schedule is a recurring task: create one with `dtask submit --cron EXPRESSION`, \
             and list them with `dtask task list --recurring`"
        }
        _ => return None,
    };
    Some(failure(error).hint(hint))
}

/// Suggests the full form of a nested command, such as `logs`, that was typed without its group.
fn suggest_nested_command(error: &clap::Error) -> Option<Failure> {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    let root = <crate::args::CommandLine as clap::CommandFactory>::command();
    let groups = root.get_subcommands().filter(|group| group.find_subcommand(name).is_some());
    let lines: Vec<_> =
        groups.map(|group| format!("`dtask {} {name}`", group.get_name())).collect();
    let is_top_level = command(&error.render().to_string()) == "dtask";
    (error.kind() == ErrorKind::InvalidSubcommand && is_top_level && !lines.is_empty())
        .then(|| failure(error).hint(format!("did you mean {}?", lines.join(" or "))))
}

/// Gives better hints for two mistakes that clap misreads: a negative value, which it takes for an
/// option, and a command without `--`, which it takes for extra arguments.
fn suggest_correction(error: &clap::Error, words: &[OsString]) -> Option<Failure> {
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(unexpected))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    // clap reports `-5s` as `-5`, and `--all=x` as `--all`.
    let is_it = |word: &String| match unexpected.starts_with('-') {
        true => word.starts_with(unexpected.as_str()),
        false => word == unexpected,
    };
    if unexpected.starts_with('-') && unexpected.ends_with(|c: char| c.is_ascii_digit()) {
        let at = words.iter().position(is_it)?;
        let option = words.get(at.checked_sub(1)?).filter(|word| word.starts_with("--"))?;
        let wrong = format!("{option}: {} is negative", words[at]);
        return Some(Failure::usage(wrong).hint("use a value of zero or more"));
    }
    let verb = words.iter().position(|word| word == "run" || word == "submit")?;
    if unexpected == "--type" {
        let hint = "pass the type as an argument: dtask submit TYPE";
        return Some(failure(error).hint(hint));
    }
    if words.iter().any(|word| word == "--") || error.get(ContextKind::SuggestedArg).is_some() {
        return None;
    }
    let at = verb + 1 + words[verb + 1..].iter().position(is_it)?;
    // `submit` took the command's first word as the task type.
    let is_type = words[verb] == "submit" && at > verb + 1;
    let (before, command) = words.split_at(if is_type { at - 1 } else { at });
    if command[0].starts_with('-') {
        return None;
    }
    // After an option, that word may be the option's value.
    let hint = match is_type && words[at - 2].starts_with("--") {
        true => format!("put the command after --, for example: dtask {} -- ls -l", words[verb]),
        false => {
            let texts = before[1..].iter().map(String::as_str).chain(["--"]);
            let line: Vec<_> =
                texts.chain(command.iter().map(String::as_str)).map(shell_quote).collect();
            format!("put the command after --: dtask {}", line.join(" "))
        }
    };
    Some(failure(error).hint(hint))
}

/// The `file:line` of the configuration value that a message refers to.
fn config_location(message: &str, file: &File, words: &[OsString]) -> Option<String> {
    let path = file.path.as_ref()?.display();
    file.values.iter().find_map(|((_, key), value)| {
        let flag = format!("--{}", key.replace('_', "-"));
        let given = words.iter().any(|word| word.to_string_lossy().starts_with(&flag));
        let named =
            message.contains(&format!("'{flag} ")) || message.contains(&format!("'{flag}'"));
        if named && !given { Some(format!("{path}:{}", value.line)) } else { None }
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn nested_command_without_its_group_gets_a_suggestion() {
        let hint = |line: &str| {
            let words = ["dtask"].into_iter().chain(line.split(' '));
            let error = crate::args::CommandLine::try_parse_from(words).expect_err(line);
            suggest_nested_command(&error).map(|failure| failure.hint)
        };
        assert_eq!(hint("logs x").as_deref(), Some("did you mean `dtask task logs`?"));
        assert_eq!(hint("status").as_deref(), Some("did you mean `dtask cluster status`?"));
        assert_eq!([hint("nonsense"), hint("task status")], [None, None]);
    }

    #[test]
    fn hints_do_not_mislead() {
        for (line, expected) in [
            ("submit mail --delay 5s", "use --in"),
            ("schedule", "dtask submit --cron"),
            ("cron add", "dtask submit --cron"),
            ("task cancel --prefix a", "run `dtask task cancel --help`"),
            ("task cancel --queu a", "'--queue'"),
        ] {
            let words = ["dtask"].into_iter().chain(line.split(' '));
            let error = crate::args::CommandLine::try_parse_from(words).expect_err(line);
            let hint = suggest_own_term(&error).unwrap_or_else(|| failure(&error)).hint;
            assert!(hint.contains(expected), "{line}: {hint}");
        }
    }

    #[test]
    fn suggested_command_passes_any_name_through_a_shell_and_the_parser() {
        use dtask_core::spec::text::{shell_operand, shell_option};

        for name in ["mail", "-x", "--help", "--", "-", "-a b", "it's $(id)", "=ls", "~", "*"] {
            let resume = format!("queue resume {}", shell_operand(name));
            let errors = format!("errors {}", shell_option("--queue", name));
            for (line, id) in [(resume, "name"), (errors, "queue")] {
                let mut shell = std::process::Command::new("/bin/sh");
                let output = shell.args(["-c", &format!("printf '%s\\n' dtask {line}")]).output();
                let words = String::from_utf8(output.expect("it runs").stdout).expect("text");
                let matches = crate::command().try_get_matches_from(words.lines()).expect(&line);
                let commands = std::iter::successors(Some(&matches), |it| Some(it.subcommand()?.1));
                let value = commands.last().and_then(|it| it.get_one::<String>(id));
                assert_eq!(value.map(String::as_str), Some(name), "{line}");
            }
        }
    }
}
