//! Security and accessibility of the web UI: hostile task text, cross-site requests and WCAG rules.

use super::*;

pub(super) fn hostile(ui: &UiFixture) -> Result<()> {
    for page in [
        "/",
        "/tasks/hostile",
        "/tasks/hostile/runs/1",
        "/tasks?recurring=true",
        "/tasks?name=%3Cb%3E",
    ] {
        ui.go(page)?;
        let alien = "return !!window.hacked || !!document.querySelector('img, main script, main b:not(.filters b)')";
        ensure!(ui.browser.run(alien)? == Value::Bool(false), "{page}: a text became more");
    }
    ui.go("/tasks/hostile")?;
    ui.shows("<script>window.hacked=1</script>")?;
    ui.shows("‹U+202E›gpj.exe")?;
    ui.shows("cleared")?;
    // A megabyte without a line break, both as payload and as output.
    let mut wide = sample_data::exec("wide", "head -c 1048576 /dev/zero | tr '\\0' x; exit 1");
    wide["payload"]["env"] = json!({"A": "y".repeat(100_000)});
    sample_data::post(&ui.cluster, "/v1/tasks", &wide)?;
    let payload = json!({"id": "wider", "type": "fax", "payload": "z".repeat(1_048_000)});
    sample_data::post(&ui.cluster, "/v1/tasks", &payload)?;
    for (page, text) in [("/tasks/wide", "xxxxxxxx"), ("/tasks/wider", "fax")] {
        ui.go(page)?;
        ui.shows(text)?;
        let width = ui.browser.run("return document.documentElement.scrollWidth")?;
        ensure!(width.as_u64() <= Some(WIDE.into()), "{page} is {width} px wide");
    }
    ui.check_no_errors("hostile texts")
}

/// A page from another origin, without a content security policy, tries to submit a task.
pub(super) fn cross_site_request(ui: &UiFixture) -> Result<()> {
    let other = ui.cluster.grpc_port(1);
    ui.browser.devtools("Page.navigate", &json!({"url": format!("http://127.0.0.1:{other}/")}))?;
    ui.browser.until("it", "return document.body?.innerText.includes('gRPC port') ?? false")?;
    let (url, task) = (json!(ui.url("/v1/tasks")), sample_data::exec("foreign", "true"));
    ui.browser.run(&format!(
        "const how = {{method: 'POST', mode: 'no-cors', body: JSON.stringify({task})}};
         return fetch({url}, how).then(() => true, () => true)"
    ))?;
    ensure!(ui.task("foreign")?["reason"] == "NOT_FOUND", "another page has made a task");
    let complaints = ui.browser.console_errors()?;
    ensure!(
        complaints.iter().any(|it| it.contains("/v1/tasks")),
        "it was not sent: {complaints:?}"
    );
    Ok(())
}

/// axe-core finds no violation up to WCAG 2.2 AA, and no page scrolls sideways.
pub(super) fn accessibility(ui: &UiFixture) -> Result<()> {
    let axe = std::fs::read_to_string(root().join("tests/web/node_modules/axe-core/axe.min.js"))
        .context("run `npm ci` in tests/web, or `cargo xtask test web`")?;
    let judge = "const rules = ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa'];
        return axe.run(document, {runOnly: rules, resultTypes: ['violations']}).then((found) =>
            found.violations.flatMap((rule) => rule.nodes.map((node) =>
                rule.id + ': ' + node.html.slice(0, 200) + ' ' + node.failureSummary)))";
    // The first 2 cover each width and each theme.
    let views = [(WIDE, "light"), (NARROW, "dark"), (WIDE, "dark"), (NARROW, "light")];
    for (width, theme) in views.into_iter().take(if is_long() { 4 } else { 2 }) {
        ui.browser.set_viewport(width, theme)?;
        for page in PAGES {
            ui.go(page)?;
            // The script is injected by the driver, so the page's policy does not block it.
            ui.browser.run(&format!("{axe}; return true"))?;
            let found = ui.browser.run(judge)?;
            let found = found.as_array().context("axe says nothing")?;
            ensure!(found.is_empty(), "{page}, {width} px, {theme}: {found:#?}");
            let wide = ui.browser.run("return document.documentElement.scrollWidth")?;
            ensure!(wide.as_u64() <= Some(width.into()), "{page} is {wide} px wide at {width}");
        }
    }
    ui.browser.set_viewport(WIDE, "light")?;
    ui.check_no_errors("axe")
}
