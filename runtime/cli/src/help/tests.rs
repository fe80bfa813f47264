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

fn help(program: Program, line: &str) -> String {
    let words: Vec<_> = line.split(' ').map(OsString::from).collect();
    page(program, &words).expect("the line asks for help")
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
            let why = crate::usage::failure(&error).message;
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
        let page = help(program, "--help");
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
fn run_does_not_list_the_schedule_options_that_it_refuses() {
    assert!(lists(&help(Program::Dtask, "dtask submit --help"), "cron"));
    assert!(!lists(&help(Program::Dtask, "dtask help run"), "cron"));
}
