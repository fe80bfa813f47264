//! Applies a configuration file to the clap command, and reports the source of each option's value.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use dtask_history::postgres::redact;
use serde::Serialize;

use super::File;

/// The commands that have a section in the file. Global options are at the top level.
const SECTIONS: [&str; 2] = ["serve", "work"];

/// A configurable option with its current value, as `dtask config print` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Setting {
    /// The command, or empty for a global option.
    pub section: String,
    /// The key in the file: the flag's name with underscores for dashes.
    pub key: String,
    pub env: String,
    /// The values: one, several for a list, or none if the option is not set.
    pub values: Vec<String>,
    pub source: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingSource {
    Flag,
    Environment,
    File,
    Default,
}

/// Lists every valid section and key of the configuration file.
pub fn known_keys(root: &Command) -> Vec<(String, String)> {
    let mut known: Vec<_> = configurable(root).map(|arg| (String::new(), key(arg))).collect();
    for section in SECTIONS {
        let command = root.find_subcommand(section);
        known.extend(
            command.into_iter().flat_map(configurable).map(|arg| (section.to_owned(), key(arg))),
        );
    }
    known
}

pub fn with_file_defaults(root: Command, file: &File) -> Command {
    let mut root = set_defaults(root, "", file);
    for section in SECTIONS {
        root = root.mut_subcommand(section, |command| set_defaults(command, section, file));
    }
    root
}

fn set_defaults(mut command: Command, section: &str, file: &File) -> Command {
    let ids: Vec<_> = configurable(&command).map(|arg| (arg.get_id().clone(), key(arg))).collect();
    for (id, key) in ids {
        if let Some(value) = file.values.get(&(section.to_owned(), key)) {
            let texts = value.texts.clone();
            command = command.mut_arg(id, |arg| arg.required(false).default_values(texts));
        }
    }
    command
}

/// An option is configurable if it has an environment variable. `--config` itself is not.
fn configurable(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| arg.get_env().is_some() && arg.get_id() != "config")
}

fn key(arg: &Arg) -> String {
    arg.get_long().unwrap_or_default().replace('-', "_")
}

/// Lists every configurable option with its value and source. `root` must already have the file's
/// defaults, and `matches` is the current command line.
pub fn settings(root: &Command, file: &File, matches: &ArgMatches) -> Vec<Setting> {
    let shared = configurable(root).map(|arg| setting("", arg, matches, file));
    let mut settings: Vec<_> = shared.collect();
    for section in SECTIONS {
        let Some(command) = root.find_subcommand(section) else { continue };
        // Missing required options are listed as not set.
        let lenient = command.clone().mut_args(|arg| arg.required(false));
        let Ok(matches) = lenient.try_get_matches_from([section]) else { continue };
        let own = configurable(command).filter(|arg| !arg.is_global_set());
        settings.extend(own.map(|arg| setting(section, arg, &matches, file)));
    }
    settings
}

fn setting(section: &str, arg: &Arg, matches: &ArgMatches, file: &File) -> Setting {
    let id = arg.get_id().as_str();
    let key = key(arg);
    let in_file = file.values.get(&(section.to_owned(), key.clone()));
    let source = match (matches.value_source(id), in_file) {
        (Some(ValueSource::CommandLine), _) => SettingSource::Flag,
        (Some(ValueSource::EnvVariable), _) => SettingSource::Environment,
        (_, Some(_)) => SettingSource::File,
        (_, None) => SettingSource::Default,
    };
    let values = match matches.try_get_raw(id) {
        // A URL is shown without its password.
        Ok(Some(raw)) => raw.map(|value| redact(&value.to_string_lossy()).0).collect(),
        Ok(None) | Err(_) => Vec::new(),
    };
    let env = arg.get_env().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let described = match source {
        SettingSource::Flag => format!("flag --{}", arg.get_long().unwrap_or_default()),
        SettingSource::Environment => format!("environment {env}"),
        SettingSource::File => {
            let path = file.path.as_ref().map(|path| path.display().to_string());
            format!("{}:{}", path.unwrap_or_default(), in_file.map_or(0, |value| value.line))
        }
        SettingSource::Default => "default".to_owned(),
    };
    Setting { section: section.to_owned(), key, env, values, source: described }
}
