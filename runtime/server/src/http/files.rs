//! The web UI's source files in `runtime/web`, and the bundles that browsers get. A release build
//! embeds the sources. A debug build reads them on each request, so a reload shows your changes.

use std::borrow::Cow;

use super::bundle;

pub(super) const INDEX: &str = "index.html";
/// Every file that a browser can request.
pub(super) const SERVED: [&str; 7] = [
    INDEX,
    "app.css",
    "first.js",
    "icon-failing.svg",
    "icon.svg",
    "rest.js",
    "vendor/lit-html/LICENSE",
];

/// Makes Chromium compile the whole script eagerly, so that all of it is in its code cache.
const EAGER: &str = "//# allFunctionsCalledOnLoad";

/// The content of a file in [`SERVED`]. Other names give `None`, which rules out path traversal.
pub(super) fn served(name: &str) -> Option<String> {
    let bare = |name| bundle::minify(&read(name));
    Some(match name {
        "first.js" => {
            let (link, modules) = (bare("link.js"), bundle(FIRST));
            format!("{EAGER}\n'use strict';\n{link}{modules}need('app.js');\n")
        }
        "rest.js" => bundle(REST),
        "app.css" => bare(name) + &bare("charts.css"),
        _ if SERVED.contains(&name) => read(name).into_owned(),
        _ => return None,
    })
}

fn bundle(modules: &[&str]) -> String {
    modules.iter().map(|name| bundle::module(name, &read(name))).collect()
}

#[cfg(debug_assertions)]
fn read(name: &str) -> Cow<'static, str> {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
    std::fs::read_to_string(folder.join(name)).unwrap_or_default().into()
}

// `web` in this crate is a symbolic link to `runtime/web`, so that `cargo package` includes it.
/// Lists the files in `runtime/web`: the modules for the home and task pages, the other modules,
/// and everything else.
macro_rules! files {
    (first [$($first:literal)*] rest [$($rest:literal)*] others [$($other:literal)*]) => {
        const FIRST: &[&str] = &[$($first),*];
        const REST: &[&str] = &[$($rest),*];
        files! { $($first)* $($rest)* $($other)* }
    };
    ($($name:literal)*) => {
        #[cfg(not(debug_assertions))]
        fn read(name: &str) -> Cow<'static, str> {
            Cow::Borrowed(match name {
                $($name => include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/web/", $name)),)*
                _ => "",
            })
        }
    };
}

files! {
    first [
        "acts.js"
        "ansi.js"
        "api.js"
        "app.js"
        "attempt.js"
        "command.js"
        "copy.js"
        "ends.js"
        "fires.js"
        "frame.js"
        "identity.js"
        "keys.js"
        "log.js"
        "login.js"
        "pages/now.js"
        "pages/task.js"
        "parts.js"
        "poll.js"
        "rule.js"
        "runs.js"
        "say.js"
        "shape.js"
        "strip.js"
        "summary.js"
        "text.js"
        "time.js"
        "troubles.js"
        "vendor/lit-html/lit-html.js"
        "why.js"
    ]
    rest [
        "activity.js"
        "bulk.js"
        "chart.js"
        "chartarea.js"
        "dialog.js"
        "filters.js"
        "graph.js"
        "heat.js"
        "limits.js"
        "pages/audit.js"
        "pages/cluster.js"
        "pages/edit.js"
        "pages/errors.js"
        "pages/execution.js"
        "pages/executions.js"
        "pages/fires.js"
        "pages/missing.js"
        "pages/queue.js"
        "pages/queues.js"
        "pages/tasks.js"
        "pages/workers.js"
        "queue.js"
        "scales.js"
        "series.js"
        "spec.js"
        "steady.js"
        "timeline.js"
        "workflow.js"
    ]
    others [
        "app.css"
        "charts.css"
        "icon-failing.svg"
        "icon.svg"
        "index.html"
        "link.js"
        "vendor/lit-html/LICENSE"
    ]
}
