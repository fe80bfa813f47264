//! Compares the public API of this build with the previous release's baseline in `tests/baselines`.
//! Additions pass. A removal or a change fails, unless it is listed as an intended break.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::process::binary;
use dtask_tests::releases::PREVIOUS;
use dtask_tests::surface::{Binaries, SEPARATOR, Surface};
use dtask_tests::{root, text};

fn parse(baseline: &str) -> Surface {
    let mut surface = Surface::default();
    for line in baseline.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut parts = line.split(SEPARATOR).map(str::to_owned);
        surface.add(parts.next().unwrap_or_default(), parts);
    }
    surface
}

/// Parses a list of intended breaks: paragraphs that consist of `changelog: TEXT` and of the items
/// that this changelog entry removes or changes.
fn parse_breaks(list: &str, changelog: &str) -> Result<Surface> {
    let unwrapped = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let (changelog, mut items) = (unwrapped(changelog), Vec::new());
    for paragraph in list.split("\n\n") {
        let mut lines = paragraph.lines().filter(|it| !it.is_empty() && !it.starts_with('#'));
        let Some(first) = lines.next() else { continue };
        let cited = first.strip_prefix("changelog:").map(unwrapped).filter(|it| !it.is_empty());
        let cited = cited.with_context(|| format!("`{first}` needs a line `changelog: TEXT`"))?;
        ensure!(changelog.contains(&cited), "CHANGELOG.md does not contain `{cited}`");
        let before = items.len();
        items.extend(lines);
        ensure!(items.len() > before, "`{first}` lists no item");
    }
    Ok(parse(&items.join("\n")))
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

/// A release's API, and the intended breaks of it.
struct Baseline {
    released: Surface,
    /// An item without properties is removed. Any other item has lost the listed properties.
    breaks: Surface,
}

impl Baseline {
    /// Loads either the columns of PostgreSQL or all other items.
    fn load(of_postgres: bool) -> Result<Self> {
        let read = |path: &str| text(&root().join(path)).1;
        let mut released = parse(&read(&format!("tests/baselines/{PREVIOUS}.txt")));
        let list = format!("tests/baselines/{PREVIOUS}.breaks");
        let mut breaks = parse_breaks(&read(&list), &read("CHANGELOG.md")).context(list)?;
        for surface in [&mut released, &mut breaks] {
            surface.items.retain(|item, _| item.starts_with("sql postgres ") == of_postgres);
        }
        ensure!(!released.items.is_empty(), "the baseline of {PREVIOUS} is empty");
        Ok(Self { released, breaks })
    }

    /// One message for each break that is not listed, and for each listed one that is not a break.
    fn problems(&self, current: &Surface) -> Vec<String> {
        let mut kept = Surface { items: self.released.items.clone() };
        let mut stale = Vec::new();
        for (item, lost) in &self.breaks.items {
            let is_break = match (kept.items.remove(item), current.items.get(item)) {
                (Some(_), None) => lost.is_empty(),
                (Some(before), Some(now)) => {
                    kept.add(item.clone(), before.difference(lost).cloned());
                    !lost.is_empty() && lost.is_subset(&before) && lost.is_disjoint(now)
                }
                (None, _) => false,
            };
            if !is_break {
                stale.push(format!("the listed break of `{item}` is stale"));
            }
        }
        [breaking_changes(&kept, current), stale].concat()
    }

    fn check(&self, current: &Surface) -> Result<()> {
        let problems = self.problems(current);
        ensure!(
            problems.is_empty(),
            "this build differs from the API of {PREVIOUS}; restore these items, or correct \
             tests/baselines/{PREVIOUS}.breaks:\n{}",
            problems.join("\n")
        );
        Ok(())
    }
}

#[test]
fn the_public_api_of_the_previous_release_is_still_offered() -> Result<()> {
    let baseline = Baseline::load(false)?;
    let [dtask, scheduler, worker] = ["dtask", "dtask-scheduler", "dtask-worker"].map(binary);
    let binaries = Binaries { dtask: &dtask, scheduler: &[&scheduler], worker: &[&worker] };
    let is_complete = |current: &Surface| baseline.check(current).is_ok();
    baseline.check(&Surface::read(&binaries, Duration::from_secs(30), is_complete)?)
}

#[test]
fn intended_break_must_cite_the_changelog() -> Result<()> {
    let changelog = "- `--old` is\n  removed.";
    let breaks = parse_breaks("# Note.\n\nchangelog: `--old` is removed\ncli --old\n", changelog)?;
    assert_eq!(breaks.to_string(), "cli --old\n");
    for (list, expected) in [
        ("cli --old", "`cli --old` needs a line `changelog: TEXT`"),
        ("changelog: \ncli --old", "`changelog: ` needs a line `changelog: TEXT`"),
        ("changelog: is gone\ncli --old", "CHANGELOG.md does not contain `is gone`"),
        ("changelog: is removed", "`changelog: is removed` lists no item"),
    ] {
        assert_eq!(parse_breaks(list, changelog).expect_err(list).to_string(), expected);
    }
    Ok(())
}

#[test]
fn intended_break_excuses_only_itself_and_can_be_stale() {
    let problems = |breaks, current| {
        let released = parse("cli --output | accepts json | accepts yaml");
        Baseline { released, breaks: parse(breaks) }.problems(&parse(current))
    };
    let without_yaml = "cli --output | accepts json";
    assert_eq!(problems("cli --output", ""), [""; 0]);
    assert_eq!(problems("cli --output | accepts yaml", without_yaml), [""; 0]);
    assert_eq!(
        problems("cli --output | accepts yaml", "cli --output"),
        [r#"`cli --output` was changed: lost ["accepts json"], gained []"#]
    );
    for (breaks, current) in [
        ("cli --output", "cli --output | accepts json | accepts yaml"),
        ("cli --output | accepts json | accepts yaml", without_yaml),
        ("cli --output | accepts yaml | accepts xml", without_yaml),
        ("cli --output | accepts yaml", ""),
    ] {
        assert_eq!(problems(breaks, current), ["the listed break of `cli --output` is stale"]);
    }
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
    fn postgres_columns_of_the_previous_release_are_still_offered() -> Result<()> {
        let mut current = Surface::default();
        current.read_postgres(&binary("dtask"))?;
        Baseline::load(true)?.check(&current)
    }
}
