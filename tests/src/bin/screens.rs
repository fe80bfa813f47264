//! `dtask-screens`: saves a screenshot of each page of the web UI in `target/screens`, light and
//! dark, wide and narrow, with an index of them. With `--picture` it renews the one in README.md.
//! `tests/web/demo.js` runs the cluster and creates the data.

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
    use std::io::{BufRead as _, BufReader};
    use std::process::{Command, Stdio};

    use anyhow::{Context as _, Result, ensure};
    use dtask_tests::browser::Browser;
    use dtask_tests::cluster::binary;
    use dtask_tests::process::free_port;
    use dtask_tests::root;

    /// Each kind of page: the name of its screenshot, and its path.
    const PAGES: &[(&str, &str)] = &[
        ("now", "/"),
        ("tasks", "/tasks"),
        ("failed", "/tasks?status=failed"),
        ("schedules", "/tasks?recurring=true&order_by=next_run_at"),
        ("task", "/tasks/refund-48213"),
        ("schedule", "/tasks/reconcile-payouts"),
        ("workflow", "/tasks/warehouse-etl"),
        ("edit", "/tasks/backup/edit"),
        ("executions", "/executions?from=-12h"),
        ("errors", "/errors?from=-24h"),
        ("upcoming", "/fires"),
        ("queues", "/queues"),
        ("queue", "/queues/billing"),
        ("workers", "/workers"),
        ("cluster", "/cluster"),
        ("audit", "/audit"),
        ("new", "/new"),
        ("missing", "/tasks/nobody"),
    ];
    /// Longer pages are cropped to this height.
    const HEIGHT_MAX: u32 = 2400;
    /// The path, width and height of the screenshot in README.md.
    const PICTURE: (&str, u32, u32) = ("docs/page.webp", 1280, 820);

    pub(super) fn write() -> Result<()> {
        let mut demo = Command::new("node")
            .arg(root().join("tests/web/demo.js"))
            .arg(binary("dtask"))
            .args([free_port()?.to_string(), free_port()?.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start node: install Node.js")?;
        let output = demo.stdout.take().map(BufReader::new);
        let url = output.and_then(|output| output.lines().next()?.ok());
        let saved = url.context("demo.js did not start its cluster").and_then(|url| save(&url));
        // Waiting closes the script's stdin, which stops the cluster.
        ensure!(demo.wait()?.success(), "demo.js failed");
        saved
    }

    fn save(url: &str) -> Result<()> {
        let browser = Browser::start("Europe/Paris")?;
        if std::env::args().any(|word| word == "--picture") {
            let (file, width, height) = PICTURE;
            browser.set_viewport(width, "light")?;
            browser.open(url)?;
            browser.until("the charts", "return !!document.querySelector('figure svg')")?;
            fs::write(root().join(file), browser.screenshot(width, height, "webp")?)?;
            return Ok(());
        }
        let folder = root().join("target/screens");
        fs::create_dir_all(&folder)?;
        let mut sheet = "<!doctype html><title>DTask</title><body bgcolor=gray>".to_owned();
        for (name, path) in PAGES {
            write!(sheet, "<h2>{path}</h2>")?;
            for (width, theme) in [(1280, "light"), (1280, "dark"), (390, "light"), (390, "dark")] {
                browser.set_viewport(width, theme)?;
                browser.open(&format!("{url}{path}"))?;
                let file = format!("{name}-{width}-{theme}.png");
                fs::write(folder.join(&file), browser.screenshot(width, HEIGHT_MAX, "png")?)?;
                write!(sheet, "<img src={file} width={} align=top> ", width / 2)?;
            }
        }
        fs::write(folder.join("index.html"), sheet)?;
        println!("{}", folder.join("index.html").display());
        Ok(())
    }
}
