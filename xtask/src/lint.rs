//! The `lint` stage: ruff, oxlint and the type checkers on every Python, JavaScript and TypeScript
//! file that `xtask/lint/exempt.txt` does not list.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use crate::command::{Lane, check, command};
use crate::packages::install_if_changed;

const PYTHON: &[&str] = &["py", "pyi"];
const TYPESCRIPT: &[&str] = &["ts", "mts", "cts", "tsx"];
const JAVASCRIPT: &[&str] = &["js", "mjs", "cjs", "jsx"];

/// Directories that hold build output or installed packages.
const NOT_SOURCE: &[&str] = &[".git", "node_modules", "target"];
/// A generated file that is not committed.
const GENERATED: &str = "runtime/web/schema.d.ts";
/// The `check` script of each SDK runs the type checker on these, with the SDK's own settings.
const TYPED_BY_SDK: &[&str] = &["sdk/python/src/", "sdk/typescript/src/"];

const RUFF: &str = "target/lint/venv/bin/ruff";

fn source_files() -> Result<Vec<String>> {
    let exempt = fs::read_to_string("xtask/lint/exempt.txt").context("cannot read exempt.txt")?;
    let exempt: BTreeSet<&str> = exempt.lines().chain([GENERATED]).collect();
    let mut files = Vec::new();
    collect(Path::new("."), &mut files)?;
    files.retain(|file| !exempt.contains(file.as_str()));
    files.sort();
    Ok(files)
}

/// Runs ruff, mypy and oxlint, even after one has failed.
pub(crate) fn run(lane: Lane) -> Result<()> {
    let files = source_files()?;
    let python = with_extension(&files, PYTHON);
    let scripts = with_extension(&files, &[TYPESCRIPT, JAVASCRIPT].concat());
    println!("{} Python and {} JavaScript or TypeScript files", python.len(), scripts.len());
    let mut commands = Vec::new();
    if !python.is_empty() {
        install_python_tools()?;
        commands.extend(python_commands(&python));
    }
    if !scripts.is_empty() {
        install_oxlint()?;
        let oxlint = "target/lint/node_modules/.bin/oxlint";
        commands.push(on_files(oxlint, &["--deny-warnings"], &scripts));
    }
    let failed: Vec<String> = commands
        .into_iter()
        .filter_map(|it| lane.check(it).err())
        .map(|it| format!("{it:#}"))
        .collect();
    ensure!(failed.is_empty(), "linters failed:\n  {}", failed.join("\n  "));
    Ok(())
}

fn python_commands(files: &[&str]) -> Vec<Command> {
    let mut commands =
        vec![on_files(RUFF, &["check"], files), on_files(RUFF, &["format", "--diff"], files)];
    // One run for each directory, because scripts in different ones may have the same module name.
    let mut directories: BTreeMap<Option<&Path>, Vec<&str>> = BTreeMap::new();
    for file in files.iter().filter(|file| needs_type_check(file)) {
        directories.entry(Path::new(file).parent()).or_default().push(file);
    }
    for files in directories.values() {
        let mut mypy = on_files("target/lint/venv/bin/mypy", &["--strict"], files);
        mypy.args(["--follow-imports=silent", "--ignore-missing-imports"]);
        // The SDK's settings exempt its generated stubs, which `--follow-imports` does not.
        mypy.arg("--config-file=sdk/python/pyproject.toml");
        mypy.arg("--cache-dir=target/lint/mypy").env("MYPYPATH", "sdk/python/src");
        commands.push(mypy);
    }
    commands
}

/// Type-checks files against the TypeScript SDK. Its `check` script builds and installs the package,
/// and then runs the given command instead of the SDK's tests. It must not run beside those tests,
/// which use the same directory.
pub(crate) fn tsc() -> Result<()> {
    let files = source_files()?;
    let mut files = with_extension(&files, TYPESCRIPT);
    files.retain(|file| needs_type_check(file));
    let modules = "../sdk/typescript/user/node_modules";
    let project = json!({
        "compilerOptions": {
            "strict": true,
            "noEmit": true,
            "skipLibCheck": true,
            "target": "es2022",
            "module": "nodenext",
            "types": ["node"],
            "typeRoots": [format!("{modules}/@types")],
            "paths": {
                "dtask": [format!("{modules}/dtask/dist/index.d.ts")],
                "dtask/testing": [format!("{modules}/dtask/dist/testing/index.d.ts")],
            },
        },
        "files": files.iter().map(|file| format!("../../{file}")).collect::<Vec<_>>(),
    });
    let path = std::path::absolute("target/lint/tsconfig.json")?;
    fs::create_dir_all("target/lint")?;
    fs::write(&path, project.to_string())?;
    let mut tsc = command("sdk/typescript/check", &["tsc", "--project"]);
    tsc.arg(path);
    check(tsc)
}

fn install_python_tools() -> Result<()> {
    let requirements = "xtask/lint/requirements.txt";
    install_if_changed(requirements, "target/lint/venv/installed", || {
        check(command("python3", &["-m", "venv", "--clear", "target/lint/venv"]))?;
        let mut pip = command("target/lint/venv/bin/python", &["-m", "pip", "install", "--quiet"]);
        pip.args(["--disable-pip-version-check", "--requirement", requirements]);
        check(pip)
    })
}

fn install_oxlint() -> Result<()> {
    install_if_changed("xtask/lint/package-lock.json", "target/lint/node_modules/installed", || {
        fs::create_dir_all("target/lint")?;
        for file in ["package.json", "package-lock.json"] {
            fs::copy(format!("xtask/lint/{file}"), format!("target/lint/{file}"))?;
        }
        let mut npm = command("npm", &["ci", "--prefix", "target/lint", "--loglevel=error"]);
        npm.args(["--no-audit", "--no-fund", "--ignore-scripts"]);
        check(npm)
    })
}

/// Adds the path of every file below `directory`, relative to the working directory.
fn collect(directory: &Path, files: &mut Vec<String>) -> Result<()> {
    let entries = fs::read_dir(directory);
    for entry in entries.with_context(|| format!("cannot list {}", directory.display()))? {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_dir() {
            files.push(path.strip_prefix(".").unwrap_or(&path).to_string_lossy().into_owned());
        } else if !NOT_SOURCE.iter().any(|name| entry.file_name() == *name)
            && !path.join("pyvenv.cfg").exists()
        {
            collect(&path, files)?;
        }
    }
    Ok(())
}

fn with_extension<'a>(files: &'a [String], extensions: &[&str]) -> Vec<&'a str> {
    let wanted = |file: &&str| file.rsplit_once('.').is_some_and(|it| extensions.contains(&it.1));
    files.iter().map(String::as_str).filter(wanted).collect()
}

/// Whether a file is source code, not a test, that no SDK's `check` script type-checks.
fn needs_type_check(file: &str) -> bool {
    let is_test = file.starts_with("sdk/conformance/")
        || file.split('/').any(|part| {
            ["test", "tests"].contains(&part)
                || part.starts_with("test_")
                || part.contains(".test.")
        });
    !is_test && !TYPED_BY_SDK.iter().any(|directory| file.starts_with(directory))
}

fn on_files(program: &str, options: &[&str], files: &[&str]) -> Command {
    command(program, &[options, files].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_source_outside_the_sdk_packages_is_type_checked_here() {
        for file in
            ["docs/guides/examples/new/app.ts", "sdk/python/tool.py", "docs/latest/contest.py"]
        {
            assert!(needs_type_check(file), "{file}");
        }
        for file in [
            "sdk/python/src/dtask/new.py",
            "sdk/python/tests/helper.py",
            "sdk/typescript/test/new.ts",
            "sdk/conformance/checks/new.py",
            "docs/guides/examples/new/app.test.ts",
        ] {
            assert!(!needs_type_check(file), "{file}");
        }
    }

    #[test]
    fn every_exempt_file_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let listed = include_str!("../lint/exempt.txt").lines().filter(|it| !it.starts_with('#'));
        let gone: Vec<&str> = listed.filter(|file| !root.join(file).is_file()).collect();
        assert!(gone.is_empty(), "remove these lines from xtask/lint/exempt.txt: {gone:?}");
    }
}
