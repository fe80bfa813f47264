//! `dtask-screens`: writes each page of the web page as a picture, light and dark, wide and narrow, to
//! `target/screens`, and one sheet of all of them. With `--picture` it renews the one in README.md.

#[cfg(not(madsim))]
fn main() -> anyhow::Result<()> {
    screens::write()
}

#[cfg(madsim)]
fn main() {}

#[cfg(not(madsim))]
mod screens {
    use std::fmt::Write as _;
    use std::fs;

    use anyhow::Result;
    use dtask_tests::browser::Browser;
    use dtask_tests::cluster::Cluster;
    use dtask_tests::{root, story};

    /// Every kind of page, by the name of its picture.
    const PAGES: &[(&str, &str)] = &[
        ("now", "/"),
        ("schedules", "/tasks?recurring=true&order_by=next_run_at"),
        ("tasks", "/tasks"),
        ("task", "/tasks/nightly-report"),
        ("run", "/tasks/hostile/runs/1"),
        ("steps", "/tasks/sales"),
        ("edit", "/tasks/nightly-report/edit"),
        ("executions", "/executions?from=-12h"),
        ("errors", "/errors?from=-24h"),
        ("upcoming", "/fires"),
        ("queues", "/queues"),
        ("workers", "/workers"),
        ("cluster", "/cluster"),
        ("new", "/new"),
        ("missing", "/tasks/nobody"),
    ];
    /// Longer pages are cut.
    const HEIGHT_MAX: u32 = 2400;
    /// The picture in README.md, and how much of the first page it has.
    const PICTURE: (&str, u32, u32) = ("docs/page.webp", 1200, 604);

    pub(super) fn write() -> Result<()> {
        let mut cluster = Cluster::new(3)?;
        cluster.start_all()?;
        cluster.start_worker("w1", 8)?;
        cluster.start_worker("w2", 8)?;
        cluster.leader()?;
        story::tell(&cluster)?;
        let folder = root().join("target/screens");
        fs::create_dir_all(&folder)?;
        let browser = Browser::start("Europe/Paris")?;
        if std::env::args().any(|word| word == "--picture") {
            let (file, width, height) = PICTURE;
            browser.look(width, "light")?;
            browser.open(&format!("http://127.0.0.1:{}/", cluster.http_port(1)))?;
            fs::write(root().join(file), browser.picture(width, height, "webp")?)?;
            return Ok(());
        }
        story::intrude(&cluster)?;
        let mut sheet = "<!doctype html><title>DTask</title><body bgcolor=gray>".to_owned();
        for (name, path) in PAGES {
            write!(sheet, "<h2>{path}</h2>")?;
            for (width, theme) in [(1280, "light"), (1280, "dark"), (390, "light"), (390, "dark")] {
                browser.look(width, theme)?;
                browser.open(&format!("http://127.0.0.1:{}{path}", cluster.http_port(1)))?;
                let file = format!("{name}-{width}-{theme}.png");
                fs::write(folder.join(&file), browser.picture(width, HEIGHT_MAX, "png")?)?;
                write!(sheet, "<img src={file} width={} align=top> ", width / 2)?;
            }
        }
        fs::write(folder.join("index.html"), sheet)?;
        println!("{}", folder.join("index.html").display());
        Ok(())
    }
}
