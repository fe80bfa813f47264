//! The layout of `--help`: commands in groups, one compact entry for each option, and the global
//! options on the top-level page only. `short` has the layout of `-h`, which fits on one screen.
//!
//! The layout is applied to a copy of the parser that does nothing but print help, so it cannot
//! change which command lines are accepted. That copy never sees the configuration file or shows
//! the values of environment variables, either of which may contain a password.

mod common;
pub(crate) mod man;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod shell;
mod short;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Arg, Command};

use crate::Program;

/// The widest that help is wrapped, even on a wider terminal.
const WIDTH_MAX: usize = 100;

/// The help heading of the options that set a task's schedule.
pub(crate) const SCHEDULE: &str = "Schedule";

/// The heading of each group of commands, and the group's first command.
const GROUPS: [(&str, &str); 6] = [
    ("Everyday commands", "submit"),
    ("Monitoring commands", "troubles"),
    ("Server commands", "dev"),
    ("Administration commands", "cluster"),
    ("Schedule and script commands", "cron"),
    ("Other commands", "bench"),
];

/// The global options that a command also lists on its own page: command, heading, option IDs.
const FEATURED: [(&str, &str, &[&str]); 2] = [
    ("serve", "Security", &["cluster_key", "node_cert", "node_key", "node_ca"]),
    ("work", "Connection", &["server", "access"]),
];

/// Value names whose format is explained once, at the end of each page that uses them.
const FORMATS: [(&str, &str); 2] = [
    ("DURATION", "is a number with a unit, such as 500ms, 30s, 1h30m or 7d"),
    ("TIME", "is an RFC 3339 timestamp, such as 2026-03-01T09:00:00Z"),
];

const GLOBAL: &str = "Global options";
const FOOTER: &str =
    "Run `dtask --help` for global options such as --server, --access and --output.";

/// Every page of `--help` starts like this. `before_help` holds the command's full description.
const HEAD: &str = "{before-help}{usage-heading} {usage}\n\n";

/// Returns the page that `words` ask for, or `None` if they do not ask for help.
pub(crate) fn page(program: Program, words: &[OsString]) -> Option<String> {
    render(commands(), program, words)
}

fn render(root: Command, program: Program, words: &[OsString]) -> Option<String> {
    let is_short = short::is_requested(root.clone(), words);
    let text = if let Some((name, verb)) = program.alias() {
        let command = standalone(&root, name, verb)?;
        if is_short { short::standalone(command, verb) } else { lay_out(command, None) }
            .render_help()
    } else {
        let root = if is_short { short::top_level(root) } else { top_level(root) };
        root.try_get_matches_from(words).err()?.render()
    };
    Some(text.to_string())
}

/// The command tree with every option in its compact form.
fn commands() -> Command {
    with_headings(compact_tree(crate::command()))
}

/// Puts every option under its heading. Each subcommand gets its own copies of the global options,
/// which are hidden unless it features them.
fn with_headings(root: Command) -> Command {
    let globals: Vec<Arg> = root.get_arguments().cloned().collect();
    root.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        // `run` parses the schedule options only to point to `submit`.
        let is_refused = |arg: &Arg| name == "run" && arg.get_help_heading() == Some(SCHEDULE);
        let command = command.mut_args(|arg| if is_refused(&arg) { arg.hide(true) } else { arg });
        // Clap copies a global option into a subcommand only if it has none with that ID.
        command.args(globals.iter().map(|arg| {
            let id = arg.get_id().as_str();
            match FEATURED.iter().find(|(verb, _, ids)| *verb == name && ids.contains(&id)) {
                Some((_, heading, _)) => arg.clone().help_heading(*heading),
                None => arg.clone().hide(true),
            }
        }))
    })
}

fn compact_tree(command: Command) -> Command {
    command.mut_args(compact).mut_subcommands(compact_tree)
}

/// Moves all of an option's help into its short help. If any option has long help, clap spreads
/// every option of the page over several paragraphs.
fn compact(arg: Arg) -> Arg {
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string);
    let mut help = help.unwrap_or_default();
    let values = arg.get_possible_values();
    let described: Vec<_> =
        values.iter().filter_map(|it| Some((it.get_name(), it.get_help()?))).collect();
    for (name, description) in &described {
        help += &format!("\n- {name}: {description}");
    }
    let arg = arg.long_help(None).hide_env_values(true);
    if described.is_empty() {
        return arg.help(help);
    }
    let names = values.iter().map(|it| PossibleValue::new(it.get_name().to_owned()));
    arg.help(help + "\n").value_parser(PossibleValuesParser::new(names))
}

/// The pages of `dtask`.
fn top_level(root: Command) -> Command {
    fn nested(command: Command) -> Command {
        lay_out(command, Some(FOOTER)).mut_subcommands(nested)
    }
    let root = lay_out(root, None).mut_subcommands(nested);
    let mut list = root.clone().help_template("{subcommands}").render_help().to_string();
    list.insert(0, '\n');
    for (heading, first) in GROUPS {
        list = list.replacen(&format!("\n  {first} "), &format!("\n\n{heading}:\n  {first} "), 1);
    }
    root.help_template(format!("{HEAD}{}\n\n{GLOBAL}:\n{{options}}{{after-help}}", list.trim()))
}

/// The command `verb` as the binary `name`. It lists all global options, because the `dtask` binary
/// may not be installed beside it.
fn standalone(root: &Command, name: &'static str, verb: &str) -> Option<Command> {
    let command = root.find_subcommand(verb)?.clone().mut_args(|arg| {
        if arg.is_global_set() && arg.is_hide_set() {
            arg.hide(false).help_heading(GLOBAL)
        } else {
            arg
        }
    });
    let examples = command.get_after_help()?.to_string().replace(&format!("dtask {verb}"), name);
    Some(command.name(name).version(env!("CARGO_PKG_VERSION")).after_help(examples))
}

/// Explains the formats that the command's listed options use.
fn format_notes(command: &Command) -> Vec<String> {
    let uses = |format: &str| {
        let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
        let mut names = visible.flat_map(|arg| arg.get_value_names().unwrap_or_default());
        names.any(|name| name.contains(format))
    };
    let formats = FORMATS.iter().filter(|(name, _)| uses(name));
    formats.map(|(name, format)| format!("{name} {format}.")).collect()
}

/// Gives a command its page for `--help`, ending with `footer`.
fn lay_out(command: Command, footer: Option<&str>) -> Command {
    let mut notes = format_notes(&command);
    notes.extend(footer.map(str::to_owned));
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let end = format!("{examples}\n\n{}", notes.join("\n"));
    let description = description(&command);
    command
        .max_term_width(WIDTH_MAX)
        .help_template(format!("{HEAD}{{all-args}}{{after-help}}"))
        .before_help(description)
        .long_about(None)
        .after_help(end.trim().to_owned())
}

fn description(command: &Command) -> String {
    command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default()
}
