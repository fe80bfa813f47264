//! Upgrades real clusters of earlier releases. `cargo xtask compat` prepares and runs this program.
//!
//! Usage: `dtask-compat RELEASES DTASK [--list | --fixtures [RELEASE…] | CASE…]`. `RELEASES` has a
//! directory for each release, and `DTASK` is the current binary.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use dtask_tests::releases::{
    A33E213, DC315614, E756E8D6, Layout, RELEASES, V0_3_0, fixture, live, sessions, verify,
};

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
        ["--fixtures"] => write_fixtures(&releases, &RELEASES)?,
        ["--fixtures", named @ ..] => write_fixtures(&releases, named)?,
        _ => run(&cases, wanted)?,
    }
    Ok(())
}

fn cases<'a>(releases: &'a Path, new: &'a Path, archive: &'a Path) -> Vec<Case<'a>> {
    let old = move |release: &str| releases.join(release).join("dtask");
    let mut cases: Vec<Case<'a>> = Vec::new();
    for layout in Layout::COMMITTED.into_iter().chain([Layout::ClusterPostgres]) {
        let case = move || {
            fixture::generate(A33E213, &old(A33E213), layout, archive)?;
            verify::upgrade(A33E213, layout, archive, new)
        };
        cases.push((format!("{A33E213}-{}", layout.name()), Box::new(case)));
    }
    let mixed = move || {
        let archive = fixture::committed(A33E213, Layout::ClusterSqlite);
        live::mixed_cluster_is_refused(&archive, &old(A33E213), new)
    };
    cases.push((format!("{A33E213}-mixed-cluster"), Box::new(mixed)));
    for (release, name, level) in [
        (E756E8D6, "rolling", 1),
        (DC315614, "level-1-rolling", 1),
        (DC315614, "rolling", 2),
        (V0_3_0, "level-2-rolling", 2),
        (V0_3_0, "rolling", 3),
    ] {
        for layout in [Layout::ClusterSqlite, Layout::ClusterPostgres] {
            let case = move || live::rolling_upgrade(releases, release, level, layout, new);
            cases.push((format!("{release}-{name}-{}", layout.name()), Box::new(case)));
        }
    }
    cases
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

fn write_fixtures(releases: &Path, wanted: &[&str]) -> Result<()> {
    for release in wanted {
        ensure!(RELEASES.contains(release), "`{release}` is not one of the releases {RELEASES:?}");
        let dtask = releases.join(release).join("dtask");
        if *release == V0_3_0 {
            let archive = sessions::committed(release);
            sessions::generate(&dtask, &archive)?;
            println!("wrote {}", archive.display());
        }
        for layout in Layout::COMMITTED {
            let archive = fixture::committed(release, layout);
            fixture::generate(release, &dtask, layout, &archive)?;
            println!("wrote {}", archive.display());
        }
    }
    Ok(())
}
