//! The layout of `-h`, which fits on one screen: a summary, the examples, the first paragraph of
//! the description, and the options that [`common`] selects.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};

use super::{WIDTH_MAX, common, description, format_notes};

/// Whether `words` ask for help with `-h`, rather than with `--help` or `help`. Only the parser can
/// tell `-h` from a value, or find it in `-fh`.
pub(super) fn is_requested(root: Command, words: &[OsString]) -> bool {
    fn mark(command: Command) -> Command {
        let command = command.before_help("short").before_long_help("long");
        command.help_template("{before-help}").mut_subcommands(mark)
    }
    mark(root)
        .try_get_matches_from(words)
        .is_err_and(|it| it.render().to_string().trim() == "short")
}

/// The pages of `dtask`.
pub(super) fn top_level(root: Command) -> Command {
    fn nested(command: Command, parent: &str) -> Command {
        let path = format!("{parent} {}", command.get_name()).trim_start().to_owned();
        let footer = format!(
            "Run `dtask {path} --help` to see everything, and `dtask --help` for global options."
        );
        lay_out(command, &path, &footer).mut_subcommands(|it| nested(it, &path))
    }
    let is_common = |command: &Command| position(common::COMMANDS, command.get_name()).is_some();
    let others: Vec<_> =
        root.get_subcommands().filter(|it| !is_common(it)).map(Command::get_name).collect();
    let footer = format!(
        "More commands: {}\n\n\
         DTASK_SERVER, DTASK_ACCESS and DTASK_NAMESPACE set the first three options.\n\
         Run `dtask --help` to see everything, and `dtask COMMAND -h` for one command.",
        others.join(", ")
    );
    lay_out(root, "", &footer).mut_subcommands(|command| {
        let is_hidden = !is_common(&command);
        nested(command, "").hide(is_hidden)
    })
}

/// The page of a binary that runs only the command `verb`.
pub(super) fn standalone(command: Command, verb: &str) -> Command {
    let footer = format!("Run `{} --help` to see everything.", command.get_name());
    lay_out(command, verb, &footer)
}

fn lay_out(command: Command, path: &str, footer: &str) -> Command {
    let selected = common::options(path);
    let command = command.mut_args(|arg| shorten(arg, selected));

    let description = description(&command);
    let mut paragraphs = description.split("\n\n");
    let after_help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    // The other blocks after the examples are notes without a command line.
    let examples = after_help.split("\n\n").filter(|block| block.contains("\n  "));
    let mut head: Vec<_> = paragraphs.next().into_iter().chain(examples).collect();
    head.extend(paragraphs.next());

    let mut notes = format_notes(&command);
    notes.push(footer.to_owned());
    let has_entries =
        command.has_subcommands() || command.get_arguments().any(|arg| !arg.is_hide_set());
    let entries = if has_entries { "\n\n{all-args}" } else { "" };
    command
        .max_term_width(WIDTH_MAX)
        .help_template(format!("{{before-help}}{{usage-heading}} {{usage}}{entries}{{after-help}}"))
        .before_help(head.join("\n\n"))
        .after_help(notes.join("\n"))
        // The entries of `help`, `-V` and `-h` would take three lines of every page.
        .disable_help_subcommand(true)
        .disable_version_flag(true)
        .disable_help_flag(true)
        .arg(Arg::new("help").short('h').action(ArgAction::Help).hide(true))
}

/// Moves an option out of its group. If the command has `selected` options, hides any other option
/// and keeps one sentence for each of those.
fn shorten(arg: Arg, selected: Option<&str>) -> Arg {
    let arg = arg.help_heading(None).hide_env(true);
    let (Some(selected), Some(name)) = (selected, arg.get_long()) else { return arg };
    let Some(order) = position(selected, name) else { return arg.hide(true) };
    if position(common::UNABRIDGED, name).is_some() {
        return arg.display_order(order);
    }
    let help = first_sentence(&arg.get_help().map(ToString::to_string).unwrap_or_default());
    arg.display_order(order).help(help)
}

/// The first sentence of an option's help, and the default if the help ends with one.
fn first_sentence(help: &str) -> String {
    let line = help.lines().next().unwrap_or_default();
    let (text, default) = line.split_at(line.find(" [default: ").unwrap_or(line.len()));
    format!("{}{default}", text.split_once(". ").map_or(text, |(first, _)| first))
}

fn position(names: &str, name: &str) -> Option<usize> {
    names.split(' ').position(|it| it == name)
}
