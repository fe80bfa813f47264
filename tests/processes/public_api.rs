//! Compares the public API of this build with the baseline of each release in `tests/baselines`.
//! Additions pass. A removal or a change fails. `cargo xtask baseline` records a new release.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::process::binary;
use dtask_tests::surface::{Binaries, SEPARATOR, Surface};
use dtask_tests::{files, text};

fn parse(baseline: &str) -> Surface {
    let mut surface = Surface::default();
    for line in baseline.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut parts = line.split(SEPARATOR).map(str::to_owned);
        surface.add(parts.next().unwrap_or_default(), parts);
    }
    surface
}

/// Returns a baseline's name and its contents, without the exceptions in the file beside it.
fn load(path: &Path) -> (String, Surface) {
    let (name, baseline) = text(path);
    let mut released = parse(&baseline);
    let exceptions = path.with_extension("exceptions");
    if exceptions.exists() {
        for (item, excused) in parse(&text(&exceptions).1).items {
            let properties = released.items.remove(&item);
            let properties = properties.unwrap_or_else(|| panic!("{name} has no item `{item}`"));
            if !excused.is_empty() {
                released.add(item, properties.difference(&excused).cloned());
            }
        }
    }
    (name, released)
}

/// One message for each item of `released` that `current` lacks or has changed.
fn breaking_changes(released: &Surface, current: &Surface) -> Vec<String> {
    let mut changes = Vec::new();
    for (item, before) in &released.items {
        match current.items.get(item) {
            None => changes.push(format!("`{item}` was removed")),
            Some(now) if now.is_superset(before) => {}
            Some(now) => {
                let lost: Vec<_> = before.difference(now).collect();
                let gained: Vec<_> = now.difference(before).collect();
                changes.push(format!("`{item}` was changed: lost {lost:?}, gained {gained:?}"));
            }
        }
    }
    changes
}

/// The baselines by name, with either the columns of PostgreSQL or all other items.
struct Baselines(Vec<(String, Surface)>);

impl Baselines {
    fn load(of_postgres: bool) -> Result<Self> {
        let mut all: Vec<_> = files("tests/baselines", "txt").iter().map(|it| load(it)).collect();
        for (_, released) in &mut all {
            released.items.retain(|item, _| item.starts_with("sql postgres ") == of_postgres);
        }
        ensure!(all.iter().any(|it| !it.1.items.is_empty()), "tests/baselines has no baseline");
        Ok(Self(all))
    }

    fn check(&self, current: &Surface) -> Result<()> {
        let of_each = self.0.iter().flat_map(|(name, released)| {
            breaking_changes(released, current).into_iter().map(move |it| format!("{name}: {it}"))
        });
        let changes: Vec<_> = of_each.collect();
        ensure!(
            changes.is_empty(),
            "this build breaks the API of a release; restore these items:\n{}",
            changes.join("\n")
        );
        Ok(())
    }
}

#[test]
fn the_public_api_of_every_release_is_still_offered() -> Result<()> {
    let baselines = Baselines::load(false)?;
    let [dtask, scheduler, worker] = ["dtask", "dtask-scheduler", "dtask-worker"].map(binary);
    let binaries = Binaries { dtask: &dtask, scheduler: &[&scheduler], worker: &[&worker] };
    let is_complete = |current: &Surface| baselines.check(current).is_ok();
    baselines.check(&Surface::read(&binaries, Duration::from_secs(30), is_complete)?)
}

#[test]
fn additions_are_compatible() {
    let released = parse("cli dtask --output | accepts json\n");
    let current = parse("cli dtask --output | accepts json | accepts yaml\nmetric dtask_new\n");
    assert_eq!(breaking_changes(&released, &current), [""; 0]);
}

#[test]
fn removals_and_changes_are_named() {
    let released = parse("metric dtask_old | gauge\nproto Task.id | string = 1\n");
    let current = parse("proto Task.id | string = 2\n");
    assert_eq!(
        breaking_changes(&released, &current),
        [
            "`metric dtask_old` was removed",
            r#"`proto Task.id` was changed: lost ["string = 1"], gained ["string = 2"]"#,
        ]
    );
}

#[cfg(feature = "services")]
mod services {

    use super::*;

    #[test]
    fn postgres_columns_of_every_release_are_still_offered() -> Result<()> {
        let mut current = Surface::default();
        current.read_postgres(&binary("dtask"))?;
        Baselines::load(true)?.check(&current)
    }
}
