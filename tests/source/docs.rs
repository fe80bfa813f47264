//! Checks the Markdown pages: links and anchors resolve, the index is complete, and lines fit a screen.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dtask_tests::{files, root, text};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// The longest line of prose, and of a table row. Code blocks and link targets do not count.
const PROSE_COLUMNS_MAX: usize = 100;
const TABLE_COLUMNS_MAX: usize = 160;

fn pages() -> Vec<PathBuf> {
    let top = ["README", "ARCHITECTURE", "CHANGELOG", "CONTRIBUTING", "SECURITY"];
    let readmes = ["sdk/conformance", "sdk/python", "sdk/rust", "sdk/typescript", "tests/releases"];
    let mut pages = files("docs", "md");
    pages.extend(top.map(|name| root().join(format!("{name}.md"))));
    pages.extend(readmes.map(|folder| root().join(folder).join("README.md")));
    pages
}

fn parse(page: &str) -> Parser<'_> {
    Parser::new_ext(page, Options::ENABLE_TABLES)
}

/// The targets of a page's links and images, except absolute URLs.
fn links(page: &str) -> Vec<String> {
    let targets = parse(page).filter_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => Some(dest_url),
        _ => None,
    });
    targets.filter(|target| !target.contains("://")).map(|it| it.into_string()).collect()
}

/// The anchors that GitHub generates for a page's headings.
fn anchors(page: &str) -> BTreeSet<String> {
    let (mut anchors, mut heading) = (BTreeSet::new(), String::new());
    for event in parse(page) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let mut slug = heading.to_lowercase().replace(' ', "-");
                slug.retain(|c| c.is_alphanumeric() || "-_".contains(c));
                let (mut anchor, mut repeats) = (slug.clone(), 0);
                while !anchors.insert(anchor) {
                    repeats += 1;
                    anchor = format!("{slug}-{repeats}");
                }
            }
            _ => {}
        }
    }
    anchors
}

/// The file that a link on the page `from` leads to, if the file and the anchor exist.
fn resolve(from: &Path, link: &str) -> Option<PathBuf> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { from.parent()?.join(file) };
    let target = target.canonicalize().ok()?;
    let has_anchor =
        || std::fs::read_to_string(&target).is_ok_and(|it| anchors(&it).contains(anchor));
    (anchor.is_empty() || has_anchor()).then_some(target)
}

#[test]
fn links_and_anchors_resolve() {
    let (mut broken, mut count) = (Vec::new(), 0);
    for path in pages() {
        let (name, page) = text(&path);
        for link in links(&page) {
            count += 1;
            if resolve(&path, &link).is_none() {
                broken.push(format!("{name}: {link}"));
            }
        }
    }
    assert!(count > 200, "only {count} links were found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn missing_files_and_anchors_are_detected() {
    let readme = root().join("README.md");
    assert!(resolve(&readme, "docs/concepts.md#guarantees").is_some());
    assert_eq!(resolve(&readme, "docs/concepts.md#no-such-heading"), None);
    assert_eq!(resolve(&readme, "docs/absent"), None);
    let found = anchors("# `dtask run`, in short\n# Limits\n# Limits");
    assert_eq!(found, ["dtask-run-in-short", "limits", "limits-1"].map(String::from).into());
}

#[test]
fn every_page_is_in_an_index() {
    let mut listed = BTreeSet::new();
    let folders = [".", "docs", "docs/internals", "docs/internals/decisions"];
    for folder in folders {
        let path = root().join(folder).join("README.md");
        listed.extend(links(&text(&path).1).iter().filter_map(|link| resolve(&path, link)));
    }
    let mut pages = files("docs", "md");
    pages.retain(|path| !path.canonicalize().is_ok_and(|path| listed.contains(&path)));
    assert!(pages.is_empty(), "add to docs/README.md: {pages:?}");
}

#[test]
fn lines_fit_a_screen() {
    let mut long = Vec::new();
    for path in pages() {
        let (name, page) = text(&path);
        let mut in_code = false;
        for (index, line) in page.lines().enumerate() {
            in_code ^= line.trim_start().starts_with("```");
            let targets: usize = links(line).iter().map(|target| target.chars().count()).sum();
            let max = if line.starts_with('|') { TABLE_COLUMNS_MAX } else { PROSE_COLUMNS_MAX };
            if !in_code && line.chars().count() - targets > max {
                long.push(format!("{name}:{}", index + 1));
            }
        }
    }
    assert!(long.is_empty(), "lines that are too long:\n{}", long.join("\n"));
}
