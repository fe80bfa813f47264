//! Expands `$(NAME)` in a container's command and environment, as the kubelet does.
//!
//! The value of an *external* variable, which comes from `valueFrom` or `envFrom`, is not in the
//! manifest. A command that refers to one is wrapped in a shell script that takes the value from the
//! worker's environment, and fails if it is unset. With `envFrom`, a name such as `date` may be a
//! variable or a command substitution, so its reference stays as it is if it is unset.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::docker::DockerRun;

/// Encloses the name of an external variable in expanded text. No valid argument contains it.
const MARK: char = '\0';
/// Follows the name of an external variable that may be unset. No name in a reference contains it.
const OPTIONAL: char = ')';

/// The variables of a container that are defined so far.
#[derive(Debug)]
pub(super) struct Variables<'a> {
    values: BTreeMap<String, String>,
    /// The prefix of each `envFrom` source, which may be empty.
    prefixes: Vec<String>,
    /// Names that look like variables, were referred to and had no value.
    undefined: BTreeSet<String>,
    /// Other names that were referred to, and that `envFrom` may define.
    uncertain: BTreeSet<String>,
    /// The bytes that expansions may still produce. Each variable can double the size of the last.
    budget: &'a mut usize,
}

impl<'a> Variables<'a> {
    pub(super) fn new(prefixes: Vec<String>, budget: &'a mut usize) -> Self {
        let (values, undefined, uncertain) = Default::default();
        Self { values, prefixes, undefined, uncertain, budget }
    }

    /// Defines a variable. Its value can refer to those defined before it.
    pub(super) fn define(&mut self, name: String, value: &str) -> Result<(), String> {
        let value = self.expand(value)?;
        self.values.insert(name, value);
        Ok(())
    }

    /// Defines a variable whose value is only known at run time.
    pub(super) fn define_external(&mut self, name: String) -> Result<(), String> {
        check_text(&name)?;
        let reference = external(&name);
        self.values.insert(name, reference);
        Ok(())
    }

    /// Returns the `argv` and `env` of the payload.
    pub(super) fn command(
        mut self,
        argv: &[String],
        docker: Option<DockerRun<'_>>,
        notes: &mut Vec<String>,
    ) -> Result<(Vec<String>, Map<String, Value>), String> {
        let mut argv = argv.iter().map(|word| self.expand(word)).collect::<Result<Vec<_>, _>>()?;
        notes.extend(self.undefined.iter().map(|name| {
            format!(
                "`$({name})` is not expanded because the manifest does not define it earlier; the \
                 variables that Kubernetes adds for Services are not carried over"
            )
        }));
        notes.extend(self.uncertain.iter().map(|name| match shell_name(name) {
            Ok(_) => format!(
                "`$({name})` may be a variable from `envFrom`: it is expanded if the worker passes \
                 {name}, and otherwise stays as it is"
            ),
            Err(_) => format!(
                "`$({name})` is not expanded; if `envFrom` defines it, replace it with its value"
            ),
        }));
        let mut env = Map::new();
        let (mut exports, mut for_docker) = (Vec::new(), Vec::new());
        for (name, value) in self.values {
            if value.contains(MARK) {
                if value != external(&name) {
                    exports.push(format!("{}={}", shell_name(&name)?, shell_word(&value)?));
                }
                // The value may be a secret, which must not appear in the list of processes.
                for_docker.push(name);
            } else if docker.is_some() {
                // In the environment, a variable such as PATH would affect Docker itself.
                check_text(&name)?;
                for_docker.push(format!("{name}={value}"));
            } else {
                env.insert(name, value.into());
            }
        }
        if let Some(docker) = docker {
            argv = docker.argv(for_docker, argv);
        }
        if exports.is_empty() && !argv.iter().any(|word| word.contains(MARK)) {
            return Ok((argv, env));
        }
        notes.push(
            "the container uses `$(NAME)` for a variable from `valueFrom` or `envFrom`, so the command \
             is wrapped in a shell that reads it from the worker's environment and fails if it is \
             unset, unless another note says otherwise"
                .to_owned(),
        );
        let words = argv.iter().map(|word| shell_word(word)).collect::<Result<Vec<_>, _>>()?;
        let (words, exports) = (words.join(" "), exports.join(" "));
        let script = match exports.is_empty() {
            true => format!("exec {words}"),
            // The arguments are expanded before `export` changes any variable.
            false => format!("set -- {words}; export {exports}; exec \"$@\""),
        };
        Ok((vec!["/bin/sh".to_owned(), "-c".to_owned(), script], env))
    }

    /// `$$` is a dollar sign, and a reference to an undefined variable stays as it is.
    fn expand(&mut self, text: &str) -> Result<String, String> {
        check_text(text)?;
        let mut expanded = String::new();
        // Keeps a text with many `$(` and no `)` from being searched again for each.
        let after_last_close = text.len() - text.rfind(')').unwrap_or(0);
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            expanded += before;
            let reference = after.strip_prefix('(').filter(|it| it.len() >= after_last_close);
            if let Some((name, after)) = reference.and_then(|it| it.split_once(')')) {
                let may_be_external = self.prefixes.iter().any(|it| name.starts_with(it));
                match self.values.get(name) {
                    Some(value) => expanded += value,
                    None if may_be_external && is_uppercase_name(name) => {
                        expanded += &external(name);
                    }
                    None if may_be_external && is_key(name) => {
                        self.uncertain.insert(name.to_owned());
                        expanded += &match shell_name(name) {
                            Ok(_) => external(&format!("{name}{OPTIONAL}")),
                            Err(_) => format!("$({name})"),
                        };
                    }
                    None if !is_uppercase_name(name) => expanded += &format!("$({name})"),
                    None => {
                        self.undefined.insert(name.to_owned());
                        expanded += &format!("$({name})");
                    }
                }
                rest = after;
            } else {
                expanded.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
            if expanded.len() > *self.budget {
                break;
            }
        }
        expanded += rest;
        *self.budget = (self.budget.checked_sub(expanded.len()))
            .ok_or("its commands and variables expand to more than 1 MiB")?;
        Ok(expanded)
    }
}

/// An uppercase name is probably a variable, while `$(date)` is a command substitution.
fn is_uppercase_name(name: &str) -> bool {
    shell_name(name).is_ok() && !name.contains(|c: char| c.is_ascii_lowercase())
}

/// Whether a ConfigMap or a Secret can have this key.
fn is_key(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

fn check_text(text: &str) -> Result<(), String> {
    match text.contains(MARK) {
        true => Err("its command or environment contains a NUL character".to_owned()),
        false => Ok(()),
    }
}

fn external(name: &str) -> String {
    format!("{MARK}{name}{MARK}")
}

fn shell_name(name: &str) -> Result<&str, String> {
    let is_valid = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_valid.then_some(name).ok_or_else(|| {
        format!(
            "the variable {name:?} is only known at run time, and a shell cannot read that name"
        )
    })
}

/// Quotes expanded text as one shell word.
fn shell_word(text: &str) -> Result<String, String> {
    let mut word = String::new();
    for (index, part) in text.split(MARK).enumerate() {
        if index % 2 == 1 {
            word += &match part.strip_suffix(OPTIONAL) {
                Some(name) => format!("\"${{{0}-\\$({0})}}\"", shell_name(name)?),
                None => format!("\"${{{}?}}\"", shell_name(part)?),
            };
        } else if !part.is_empty() || text.is_empty() {
            word += &format!("'{}'", part.replace('\'', r"'\''"));
        }
    }
    Ok(word)
}
