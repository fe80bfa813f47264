//! Tests of the help pages, and of the command lines that the help and the docs show.

use std::path::Path;

use clap::error::ErrorKind;

use super::reference::leaves;
use super::*;

/// The real parser, without the environment of the test process.
fn parser() -> Command {
    fn isolate(command: Command) -> Command {
        command.mut_args(|arg| arg.env(None)).mut_subcommands(isolate)
    }
    isolate(crate::command())
}

/// The page that `line` asks for, at 100 columns whatever the terminal's width.
fn help(program: Program, line: &str) -> String {
    fn widen(command: Command) -> Command {
        command.term_width(WIDTH_MAX).mut_subcommands(widen)
    }
    let mut words: Vec<_> = line.split(' ').map(OsString::from).collect();
    if let Some((_, verb)) = program.alias() {
        words.insert(1, verb.into());
    }
    render(widen(commands()), program, &words).expect("the line asks for help")
}

/// Every command of every binary, with the words that run it.
fn all_commands() -> Vec<(Program, String, Command)> {
    let mut root = commands().disable_help_subcommand(true);
    root.build();
    let (mut all, mut pending) = (Vec::new(), vec![&root]);
    while let Some(command) = pending.pop() {
        let name = command.get_bin_name().unwrap_or("dtask");
        all.push((Program::Dtask, name.to_owned(), command.clone()));
        pending.extend(command.get_subcommands());
    }
    for program in [Program::Scheduler, Program::Worker] {
        let (name, verb) = program.alias().expect("it runs one command");
        let command = root.find_subcommand(verb).expect("the command exists");
        all.push((program, name.to_owned(), command.clone()));
    }
    all
}

/// The long names of the options that a page has entries for.
fn entries(page: &str) -> Vec<&str> {
    let (_, rest) = page.split_once("Usage: ").expect("every page has a usage line");
    let names = rest
        .lines()
        .filter_map(|line| line.split_at_checked(8))
        .filter(|it| it.0.ends_with(" --"))
        .map(|it| it.1);
    // Clap indents less if no option of the group has a short name.
    let names = names.chain(rest.lines().filter_map(|line| line.strip_prefix("  --")));
    names.filter_map(|it| it.split([' ', '[']).next()).collect()
}

/// Whether a page has an entry for the option `--long`.
fn lists(page: &str, long: &str) -> bool {
    page.lines().any(|line| line.get(6..).is_some_and(|it| it.starts_with(&format!("--{long} <"))))
}

/// The arguments that a shell command passes to `dtask`, if it runs one of our binaries.
fn arguments(command: &[String]) -> Option<Vec<String>> {
    const PREFIXES: [&str; 11] =
        ["sudo", "env", "exec", "nohup", "time", "if", "then", "while", "until", "do", "!"];
    let mut words = command.iter();
    let verb = loop {
        match words.next()?.as_str() {
            "-u" => drop(words.next()),
            word if PREFIXES.contains(&word) || word.starts_with('-') || word.contains('=') => {}
            word => match word.rsplit('/').next()? {
                "dtask" => break None,
                "dtask-scheduler" => break Some("serve".to_owned()),
                "dtask-worker" => break Some("work".to_owned()),
                _ => return None,
            },
        }
    };
    Some(verb.into_iter().chain(words.cloned()).collect())
}

/// Parses each of our commands in a script. Returns their number, and adds to `errors`.
fn check(parser: &Command, place: &str, script: &str, errors: &mut Vec<String>) -> usize {
    let mut count = 0;
    for command in shell::commands(script) {
        let Some(arguments) = arguments(&command) else { continue };
        count += 1;
        let mut parser = parser.clone().no_binary_name(true);
        if command.iter().any(|word| word == "--config" || word.starts_with("DTASK_")) {
            parser = parser.mut_subcommand("serve", |it| it.mut_args(|arg| arg.required(false)));
        }
        let Err(error) = parser.try_get_matches_from(arguments) else { continue };
        if ![ErrorKind::DisplayHelp, ErrorKind::DisplayVersion].contains(&error.kind()) {
            let why = crate::clap_error::failure(&error).message;
            errors.push(format!("{place}: `{}`: {why}", command.join(" ")));
        }
    }
    count
}

#[test]
fn every_command_has_examples_that_parse() {
    let (parser, mut errors) = (parser(), Vec::new());
    let mut root = crate::command().disable_help_subcommand(true);
    root.build();
    let groups = root.get_subcommands().filter(|it| it.has_subcommands());
    for command in leaves(&root).into_iter().chain(groups).chain([&root]) {
        let name = command.get_bin_name().unwrap_or("dtask");
        let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let lines: Vec<_> = text.lines().filter(|line| line.starts_with("  ")).collect();
        check(&parser, name, &lines.join("\n"), &mut errors);
        let has_example = text.starts_with("Examples:\n") && text.contains(name);
        if !has_example && !command.has_subcommands() {
            errors.push(format!("{name}: no example of it under \"Examples:\""));
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn every_command_line_in_the_docs_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let (parser, mut errors, mut count) = (parser(), Vec::new(), 0);
    let mut pending = vec![root.join("README.md"), root.join("docs")];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            let entries = std::fs::read_dir(path).expect("the directory is readable");
            pending.extend(entries.flatten().map(|entry| entry.path()));
        } else if path.extension().is_some_and(|it| it == "md") {
            let page = std::fs::read_to_string(&path).expect("the page is readable");
            let place = path.strip_prefix(&root).expect("it is below the root").to_string_lossy();
            for script in shell::scripts(&page) {
                count += check(&parser, &place, &script, &mut errors);
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(count > 200, "only {count} command lines were found");
}

#[test]
fn a_wrong_command_line_is_found_behind_prefixes_and_pipes() {
    let script = "sudo -u dtask A=b /usr/bin/dtask task list --wrong\n\
                  cat a | dtask-worker --slots 0\nid=$(dtask submit)\n\
                  dtask task list > out\nchown dtask /var/lib/dtask";
    let mut errors = Vec::new();
    assert_eq!(check(&parser(), "page", script, &mut errors), 4);
    assert_eq!(errors.len(), 3, "{errors:#?}");
}

#[test]
fn global_options_are_accepted_everywhere_and_listed_at_the_top_level() {
    let mut root = parser().disable_help_subcommand(true);
    root.build();
    let globals: Vec<_> = root.get_arguments().filter(|arg| arg.is_global_set()).collect();
    assert_eq!(globals.len(), 10);
    let top = help(Program::Dtask, "dtask --help");
    for command in leaves(&root) {
        let name = command.get_bin_name().expect("the command tree is built");
        let page = help(Program::Dtask, &format!("{name} --help"));
        assert!(page.trim_end().ends_with("--output."), "{page}");
        for arg in &globals {
            let (id, long) = (arg.get_id().as_str(), arg.get_long().expect("a long name"));
            let is_featured = FEATURED
                .iter()
                .any(|(verb, _, ids)| name == format!("dtask {verb}") && ids.contains(&id));
            assert!(lists(&top, long), "--{long}");
            assert_eq!(lists(&page, long), is_featured, "{name} --{long}");
            // The parser reaches `--help` only if it has accepted the option before it.
            let line = format!("{name} --{long} json --help");
            let error = root.clone().try_get_matches_from(line.split(' ')).expect_err("help");
            assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}");
        }
    }
}

#[test]
fn standalone_binaries_list_all_global_options() {
    for (program, name) in
        [(Program::Scheduler, "dtask-scheduler"), (Program::Worker, "dtask-worker")]
    {
        let page = help(program, &format!("{name} --help"));
        assert!(page.contains(&format!("Usage: {name} [OPTIONS]")), "{page}");
        assert!(
            crate::command().get_arguments().all(|it| lists(&page, it.get_long().unwrap_or("")))
        );
    }
}

#[test]
fn every_group_of_commands_has_its_heading() {
    let page = help(Program::Dtask, "dtask --help");
    for (heading, first) in GROUPS {
        assert!(page.contains(&format!("\n\n{heading}:\n  {first} ")), "{page}");
    }
}

#[test]
fn short_help_fits_on_a_screen_and_long_help_has_every_option() {
    let mut errors = Vec::new();
    for (program, name, command) in all_commands() {
        let short = help(program, &format!("{name} -h"));
        let lines: Vec<_> = short.trim_end().lines().collect();
        if lines.len() > 40 || lines.iter().any(|line| line.chars().count() > WIDTH_MAX) {
            errors.push(format!("{name} -h has {} lines:\n{short}", lines.len()));
        }
        let second = short.split("\n\n").nth(1).unwrap_or_default();
        assert!(second.starts_with("Examples:\n"), "{short}");
        let footer = format!("Run `{name} --help` to see everything");
        assert!(lines.last().is_some_and(|line| line.starts_with(&footer)), "{short}");

        let long = help(program, &format!("{name} --help"));
        let listed = entries(&long);
        let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
        let missing = visible.filter_map(Arg::get_long).filter(|it| !listed.contains(it));
        errors.extend(missing.map(|option| format!("{name} --help lacks --{option}")));
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn short_help_has_the_required_options_and_those_of_its_examples() {
    let mut errors = Vec::new();
    for (program, name, command) in all_commands() {
        let page = help(program, &format!("{name} -h"));
        let full_name = command.get_bin_name().unwrap_or("dtask");
        let path: Vec<_> = full_name.split(' ').skip(1).map(str::to_owned).collect();
        let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let examples: Vec<_> = examples.lines().filter(|line| line.starts_with("  ")).collect();
        let examples = shell::commands(&examples.join("\n"));
        let own = examples.iter().filter_map(|it| arguments(it)).filter(|it| it.starts_with(&path));
        let words: Vec<_> = own.flat_map(|it| it.into_iter().take_while(|it| it != "--")).collect();

        let listed = entries(&page);
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let Some(long) = arg.get_long() else { continue };
            let is_used = words.contains(&format!("--{long}"))
                || arg.get_short().is_some_and(|short| words.contains(&format!("-{short}")));
            if (is_used || arg.is_required_set()) && !listed.contains(&long) {
                errors.push(format!("{name} -h lacks --{long}"));
            }
        }
        let selected = common::options(&path.join(" ")).into_iter().flat_map(|it| it.split(' '));
        let unknown = selected.filter(|it| !listed.contains(it));
        errors.extend(unknown.map(|option| format!("{name} has no --{option}")));
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn short_help_names_every_command() {
    let page = help(Program::Dtask, "dtask -h");
    let (described, named) = page.split_once("More commands:").expect("the page has both lists");
    for name in common::COMMANDS.split(' ') {
        assert!(described.contains(&format!("\n  {name}  ")), "{name}");
    }
    for name in crate::command().get_subcommands().map(Command::get_name) {
        let is_named = named.split([' ', ',', '\n']).any(|it| it == name);
        assert_ne!(described.contains(&format!("\n  {name}  ")), is_named, "{name}");
    }
}

#[test]
fn first_help_flag_selects_the_page() {
    let page = |line| help(Program::Dtask, line);
    let (short, long) = (page("dtask task logs -h"), page("dtask task logs --help"));
    assert_ne!(short, long);
    for line in ["dtask task logs -fh", "dtask -o json task logs a -h --help"] {
        assert_eq!(page(line), short, "{line}");
    }
    for line in ["dtask help task logs", "dtask task help logs", "dtask task logs --help -h"] {
        assert_eq!(page(line), long, "{line}");
    }
}

#[test]
fn run_does_not_list_the_schedule_options_that_it_refuses() {
    assert!(lists(&help(Program::Dtask, "dtask submit --help"), "cron"));
    assert!(!lists(&help(Program::Dtask, "dtask help run"), "cron"));
}
