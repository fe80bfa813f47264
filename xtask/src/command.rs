//! Runs external commands, either with live output or in the background at the lowest priority.

use std::io::Read as _;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

/// How a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// At normal priority, with live output.
    Foreground,
    /// At the lowest CPU priority, so that it only uses time that the foreground leaves idle. The
    /// output is printed in one piece when the command exits.
    Background,
}

impl Lane {
    /// Prints a command, runs it, and fails if the command fails.
    pub(crate) fn check(self, mut command: Command) -> Result<()> {
        let line = shown(&command);
        let status = match self {
            Self::Foreground => {
                println!("$ {line}");
                command.status()
            }
            Self::Background => run_in_background(&command, &line),
        };
        let status = status.with_context(|| format!("cannot start `{line}`"))?;
        ensure!(status.success(), "`{line}` failed with {status}");
        Ok(())
    }
}

fn run_in_background(command: &Command, line: &str) -> std::io::Result<ExitStatus> {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => nice.env(name, value),
            None => nice.env_remove(name),
        };
    }
    if let Some(directory) = command.get_current_dir() {
        nice.current_dir(directory);
    }
    let (mut reader, writer) = std::io::pipe()?;
    nice.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    let start = Instant::now();
    let mut child = nice.spawn()?;
    // The command holds the write end of the pipe, and the read below ends only when it is closed.
    drop(nice);
    let mut output = Vec::new();
    let read = reader.read_to_end(&mut output);
    let status = child.wait()?;
    read?;
    let (seconds, output) = (start.elapsed().as_secs(), String::from_utf8_lossy(&output));
    // Hundreds of Cargo's progress lines would push another lane's failure out of the log's end.
    let is_progress = |it: &str| it.starts_with("   Compiling ") || it.starts_with("    Checking ");
    let output: String = output.split_inclusive('\n').filter(|it| !is_progress(it)).collect();
    print!("\n$ {line}  # in the background, {seconds} s\n{output}");
    Ok(status)
}

/// Prints a command, runs it in the foreground, and fails if the command fails.
pub(crate) fn check(command: Command) -> Result<()> {
    Lane::Foreground.check(command)
}

/// Runs a command in the foreground and returns its standard output.
pub(crate) fn output(mut command: Command) -> Result<String> {
    let line = shown(&command);
    println!("$ {line}");
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start `{line}`"))?;
    ensure!(output.status.success(), "`{line}` failed with {}", output.status);
    String::from_utf8(output.stdout).with_context(|| format!("`{line}` did not print UTF-8"))
}

/// Builds a command from a program and its arguments.
pub(crate) fn command(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments);
    // `cargo run` sets these for xtask itself. The build script of `ring` watches them, so a child
    // that starts Cargo would rebuild `ring` and everything that depends on it.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Builds a Cargo command that shares its build artifacts with Cargo commands typed in a shell.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut cargo = command("cargo", arguments);
    cargo.env_remove("RUSTFLAGS");
    cargo
}

/// Whether the long forms of the tests are asked for.
pub(crate) fn is_long() -> bool {
    std::env::var_os("DTASK_LONG").is_some_and(|it| !it.is_empty())
}

/// Whether a program can be started and exits with status 0.
pub(crate) fn succeeds(program: &str, arguments: &[&str]) -> bool {
    command(program, arguments).output().is_ok_and(|output| output.status.success())
}

fn shown(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_command_keeps_its_directory_and_environment_and_has_the_lowest_priority() {
        let mut shell = command("sh", &["-c", r#"test "$(nice) $(pwd) $COLOR" = "19 / blue""#]);
        shell.current_dir("/").env("COLOR", "blue");
        Lane::Background.check(shell).expect("the shell sees all three");
    }

    #[test]
    fn command_does_not_inherit_the_package_variables_of_xtask() {
        let unset = r#"test -z "$CARGO_MANIFEST_DIR$CARGO_PKG_NAME""#;
        check(command("sh", &["-c", unset])).expect("both are removed");
    }

    #[test]
    fn failing_background_command_is_an_error() {
        let error = Lane::Background.check(command("sh", &["-c", "exit 3"])).expect_err("status 3");
        assert!(error.to_string().contains("exit status: 3"), "{error}");
    }
}
