//! Upgrades real clusters of earlier releases. `cargo xtask compat` prepares and runs this program.
//!
//! Usage: `dtask-compat RELEASES DTASK [--list | --fixtures RELEASE | CASE…]`. `RELEASES` has a
//! directory for each release, and `DTASK` is the current binary.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use dtask_tests::releases::{
    A33E213, BELOW_FLOOR, DC315614, E756E8D6, Layout, PREVIOUS, RELEASES, V0_4_0, V0_4_0_HELD,
    fixture, live, sessions, verify,
};

const CLUSTERS: [Layout; 2] = [Layout::ClusterSqlite, Layout::ClusterPostgres];

type Case<'a> = (String, Box<dyn Fn() -> Result<()> + 'a>);

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let [releases, dtask, wanted @ ..] = words.as_slice() else {
        bail!("expected a directory of releases and a binary; run `cargo xtask compat`");
    };
    let (releases, dtask) = (std::path::absolute(releases)?, std::path::absolute(dtask)?);
    let scratch = tempfile::tempdir()?;
    let archive = scratch.path().join("data.tar.gz");
    let cases = cases(&releases, &dtask, &archive);
    match wanted {
        ["--list"] => cases.iter().for_each(|(name, _)| println!("{name}")),
        ["--fixtures", release] => write_fixtures(&releases, release)?,
        ["--fixtures", ..] => bail!("usage: cargo xtask compat --fixtures RELEASE"),
        _ => run(&cases, wanted)?,
    }
    Ok(())
}

/// Each name starts with the commit of the release that the case needs.
fn cases<'a>(releases: &'a Path, new: &'a Path, archive: &'a Path) -> Vec<Case<'a>> {
    let mut cases: Vec<Case<'a>> = Vec::new();
    for layout in CLUSTERS {
        let case = move || live::rolling_upgrade(&releases.join(PREVIOUS), layout, new);
        cases.push((format!("{PREVIOUS}-rolling-{}", layout.name()), Box::new(case)));
    }
    for release in BELOW_FLOOR {
        let mixed =
            move || live::mixed_cluster_is_refused(release, &binary(releases, release), new);
        cases.push((format!("{release}-mix-is-refused"), Box::new(mixed)));
        for layout in CLUSTERS {
            let case = move || {
                fixture::generate(release, &binary(releases, release), layout, archive)?;
                verify::upgrade(release, layout, archive, new)
            };
            cases.push((format!("{release}-stop-all-{}", layout.name()), Box::new(case)));
        }
    }
    cases
}

fn binary(releases: &Path, release: &str) -> PathBuf {
    releases.join(if release == V0_4_0_HELD { V0_4_0 } else { release }).join("dtask")
}

fn run(cases: &[Case<'_>], wanted: &[&str]) -> Result<()> {
    for name in wanted {
        let known = cases.iter().any(|(case, _)| case == name);
        ensure!(known, "there is no case `{name}`; `cargo xtask compat --list` shows the cases");
    }
    let mut failed = Vec::new();
    for (name, case) in cases {
        if wanted.is_empty() || wanted.contains(&name.as_str()) {
            println!("{name}");
            match case() {
                Ok(()) => println!("  passed"),
                Err(error) => {
                    println!("  FAILED: {error:#}");
                    failed.push(name.as_str());
                }
            }
        }
    }
    ensure!(failed.is_empty(), "these cases failed: {}", failed.join(" "));
    Ok(())
}

/// Writes the archives of `release` that do not exist. A recorded archive is never replaced.
fn write_fixtures(releases: &Path, release: &str) -> Result<()> {
    ensure!(RELEASES.contains(&release), "`{release}` is not one of the releases {RELEASES:?}");
    let dtask = binary(releases, release);
    let write = |archive: PathBuf, generate: &dyn Fn(&Path) -> Result<()>| {
        let is_missing = !archive.exists();
        if is_missing {
            generate(&archive)?;
        }
        println!("{} {}", if is_missing { "wrote" } else { "kept" }, archive.display());
        anyhow::Ok(())
    };
    let held = (release == V0_4_0).then_some((V0_4_0_HELD, Layout::ClusterSqlite));
    for (name, layout) in Layout::COMMITTED.map(|it| (release, it)).into_iter().chain(held) {
        write(fixture::committed(name, layout), &|to| fixture::generate(name, &dtask, layout, to))?;
    }
    if ![A33E213, E756E8D6, DC315614].contains(&release) {
        write(sessions::committed(release), &|to| sessions::generate(release, &dtask, to))?;
    }
    Ok(())
}
