//! Commands, arguments and flags. They are read from `--help`, because released binaries describe
//! environment variables, defaults and accepted values nowhere else. Flags that a help page leaves
//! out are found by passing them to the command.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::Surface;
use super::node::isolated;

/// The contents of one command's help.
#[derive(Default)]
struct Help {
    subcommands: Vec<String>,
    /// The properties of each flag (`--name`) and positional argument (`argument 1`).
    parameters: BTreeMap<String, BTreeSet<String>>,
    has_required_flag: bool,
    required_arguments: usize,
}

/// Adds a program and all its subcommands under `name`.
pub(super) fn read(surface: &mut Surface, name: &str, program: &[&Path]) -> Result<()> {
    let root = help(program)?;
    let mut pending = vec![Vec::<String>::new()];
    while let Some(path) = pending.pop() {
        let words: Vec<&Path> = program.iter().copied().chain(path.iter().map(Path::new)).collect();
        let mut help = help(&words)?;
        add_unlisted(&mut help, &words, &root)?;
        // `run` parses the schedule options of `submit`, to refuse them with a hint.
        if path == ["run"] {
            add_unlisted(
                &mut help,
                &words,
                &self::help(&[program, &[Path::new("submit")]].concat())?,
            )?;
        }
        let command = path.iter().fold(format!("cli {name}"), |all, word| format!("{all} {word}"));
        let mut properties = Vec::new();
        if !help.has_required_flag {
            properties.push("no required flag".to_owned());
        }
        if help.required_arguments == 0 && help.subcommands.is_empty() {
            properties.push("no required argument".to_owned());
        }
        for (parameter, details) in help.parameters {
            // A global flag is described once. Subcommands only record that they accept it.
            if !path.is_empty() && root.parameters.get(&parameter) == Some(&details) {
                properties.push(parameter);
            } else {
                surface.add(format!("{command} {parameter}"), details);
            }
        }
        surface.add(command, properties);
        pending
            .extend(help.subcommands.into_iter().map(|word| [path.clone(), vec![word]].concat()));
    }
    Ok(())
}

/// Adds the flags of `other` that the command `words` accepts although its help does not list them.
fn add_unlisted(help: &mut Help, words: &[&Path], other: &Help) -> Result<()> {
    // The parser stops at an unknown flag, before it reaches `--help`.
    let accepts = |arguments: &[&str], flags: &[&str]| -> Result<bool> {
        let mut command = isolated(words[0]);
        command.args(&words[1..]).args(arguments).args(flags).arg("--help");
        Ok(command.output()?.status.success())
    };
    // An argument that may begin with a hyphen would take any flag, so it gets a value first.
    let unknown = &["--no-such-flag=1"];
    let arguments: &[&str] = if accepts(&[], unknown)? { &["1"] } else { &[] };
    ensure!(!accepts(arguments, unknown)?, "{words:?} accepts any flag before --help");
    let mut unlisted = Vec::new();
    for (name, details) in &other.parameters {
        if !name.starts_with("--") || help.parameters.contains_key(name) {
            continue;
        }
        let choice = details.iter().find_map(|it| it.strip_prefix("accepts "));
        let value = choice.unwrap_or(if name == "--config" { "/dev/null" } else { "1" });
        let flag =
            if details.contains("switch") { name.clone() } else { format!("{name}={value}") };
        unlisted.push((flag, name, details));
    }
    // Most commands accept all of them, which one process can show.
    let accepts_all = accepts(arguments, &Vec::from_iter(unlisted.iter().map(|it| &*it.0)))?;
    for (flag, name, details) in unlisted {
        if accepts_all || accepts(arguments, &[&flag])? {
            help.parameters.insert(name.clone(), details.clone());
        }
    }
    Ok(())
}

fn help(words: &[&Path]) -> Result<Help> {
    let output = isolated(words[0]).args(&words[1..]).arg("--help").output();
    let output = output.with_context(|| format!("cannot start {words:?}"))?;
    ensure!(output.status.success(), "{words:?} --help failed: {output:?}");
    parse(&String::from_utf8(output.stdout)?).with_context(|| format!("in the help of {words:?}"))
}

fn parse(text: &str) -> Result<Help> {
    let usage = text.lines().find_map(|line| line.strip_prefix("Usage: "));
    let required: Vec<&str> = usage.context("no usage line")?.split(' ').collect();
    let mut help = Help::default();
    let mut position = 0;
    for (section, head, description) in entries(text) {
        let mut properties = annotations(&description);
        if section == "Commands:" || section.ends_with(" commands:") {
            help.subcommands.extend((head != "help").then(|| head.to_owned()));
        } else if section == "Arguments:" {
            position += 1;
            if head.starts_with('[') {
                properties.insert("optional".to_owned());
            } else {
                help.required_arguments += 1;
            }
            properties.extend(head.ends_with("...").then(|| "repeatable".to_owned()));
            help.parameters.insert(format!("argument {position}"), properties);
        } else if head.starts_with('-') {
            let names = head.split([' ', ',', '[', '=', '.']).filter(|word| word.starts_with('-'));
            let mut names: Vec<&str> = names.collect();
            let name = names.pop().context("a flag without a name")?;
            properties.extend(names.iter().map(|short| format!("short {short}")));
            if head.contains('<') {
                properties.insert("value".to_owned());
            }
            if !head.contains('<') || head.contains('[') {
                properties.insert("switch".to_owned());
            }
            if required.contains(&name) {
                help.has_required_flag = true;
            } else {
                properties.insert("optional".to_owned());
            }
            help.parameters.insert(name.to_owned(), properties);
        }
    }
    Ok(help)
}

/// Splits help into entries: the section's heading, the entry's name and its description's lines.
fn entries(text: &str) -> Vec<(&str, &str, Vec<&str>)> {
    let mut entries: Vec<(&str, &str, Vec<&str>)> = Vec::new();
    let mut section = "";
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let content = line.trim();
        let indent = line.len() - line.trim_start().len();
        if indent == 0 {
            section = content;
        } else if section.starts_with("Example") {
            continue;
        } else if indent == 2 || indent == 6 && content.starts_with("--") {
            let (head, description) = content.split_once("  ").unwrap_or((content, ""));
            entries.push((section, head, vec![description.trim()]));
        } else if let Some((_, _, description)) = entries.last_mut() {
            description.push(content);
        }
    }
    entries
}

/// The environment variable, default, aliases and accepted values that clap adds to a description.
fn annotations(lines: &[&str]) -> BTreeSet<String> {
    let text = lines.join(" ");
    let bracket = |label: &str| Some(text.split_once(label)?.1.split_once(']')?.0);
    let list = |label: &str| bracket(label).into_iter().flat_map(|list| list.split(", "));
    let described = lines.iter().skip_while(|line| **line != "Possible values:");
    let described = described.filter_map(|line| line.strip_prefix("- ")?.split(':').next());
    let values = list("[possible values: ").chain(described);

    let mut properties: BTreeSet<String> = values.map(|it| format!("accepts {it}")).collect();
    properties.extend(list("[aliases: ").map(|alias| format!("alias {alias}")));
    properties.extend(bracket("[env: ").map(|name| format!("env {}", name.trim_end_matches('='))));
    properties.extend(bracket("[default: ").map(|value| format!("default {value}")));
    properties
}
