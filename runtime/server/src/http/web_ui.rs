//! Serves the web UI: its HTML page at every UI path, and its static files. The page fetches its
//! data from the public API, at the same path under `/v1`.

use std::sync::LazyLock;

use axum::Router;
use axum::http::Uri;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LINK, REFERRER_POLICY,
};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use xxhash_rust::xxh3::Xxh3;

use super::HttpState;
use super::files::{NAMES, PRELOADED, live_directory, read};
use super::input::Path;
use super::response::{HttpResult, not_found};

/// The paths of the web UI. All get the same page, which routes in the browser.
const UI_PATHS: [&str; 19] = [
    "/",
    "/tasks",
    "/tasks/{id}",
    "/tasks/{id}/edit",
    "/tasks/{id}/runs/{run}",
    "/executions",
    "/executions/{id}",
    "/errors",
    "/fires",
    "/calendars",
    "/calendars/{name}",
    "/calendars/{name}/edit",
    "/new-calendar",
    "/queues",
    "/queues/{name}",
    "/workers",
    "/cluster",
    "/audit",
    "/new",
];

/// The content security policy: the page can load from and connect to only this node. lit-html
/// creates its templates under its own Trusted Types policy, and task text never becomes one.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
     require-trusted-types-for 'script'; trusted-types lit-html";

/// File URLs contain the hash of all files, so browsers cache them forever and never mix versions.
const IMMUTABLE: &str = "public, max-age=31536000, immutable";
/// The page, with the placeholders `{hash}` and `<!-- modulepreload -->`.
const INDEX: &str = "index.html";

/// The hash of all served files. It is computed once, unless the files can change.
pub(super) fn hash() -> String {
    static ONCE: LazyLock<String> = LazyLock::new(fresh_hash);
    if live_directory().is_some() { fresh_hash() } else { ONCE.clone() }
}

fn fresh_hash() -> String {
    let mut hash = Xxh3::new();
    for name in NAMES {
        hash.update(read(name).unwrap_or_default().as_bytes());
    }
    format!("{:016x}", hash.digest())
}

pub(super) fn routes() -> Router<HttpState> {
    let pages = UI_PATHS.iter().fold(Router::new(), |all, address| all.route(address, get(index)));
    let file = "/ui/{hash}/{*name}";
    pages.route(file, get(self::file))
}

async fn index(uri: Uri) -> Response {
    let link = |name| format!(r#"<link rel="modulepreload" href="/ui/{{hash}}/{name}" />"#);
    let modules: String = PRELOADED.iter().map(link).collect();
    let page = read(INDEX).unwrap_or_default().replace("<!-- modulepreload -->", &modules);
    let page = page.replace("{hash}", &hash());
    let preload = preload_links(uri.path());
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (REFERRER_POLICY, "no-referrer"),
        (LINK, preload.as_str()),
    ];
    (headers, page).into_response()
}

/// The `Link` header that preloads the first requests of the page at `path`. The URLs must match
/// the page's own exactly.
fn preload_links(path: &str) -> String {
    let call = |call: &str| format!("</v1/{call}>; rel=preload; as=fetch; crossorigin");
    let mut links = vec![call("cluster"), call("troubles")];
    // The path is untrusted, and must not be able to end a link.
    let is_plain = |id: &&str| id.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:~".contains(c));
    let task = path.strip_prefix("/tasks/").and_then(|rest| rest.split("/runs/").next());
    if let Some(id) = task.filter(is_plain) {
        let runs = format!("tasks/{id}/runs?order_by=run+desc&page_size=100&consistency=stale");
        links.extend([call(&format!("tasks/{id}?consistency=stale")), call(&runs)]);
    }
    links.join(", ")
}

/// Serves a static file. A request with another version's hash, as during an upgrade, gets a 404,
/// because modules of two versions may not fit together. The page is not served here, as it would
/// lack its security policy.
async fn file(Path((wanted, name)): Path<(String, String)>, uri: Uri) -> HttpResult {
    let Some(text) = read(&name).filter(|_| name != INDEX && wanted == hash()) else {
        return Err(not_found(uri).await);
    };
    Ok(([(CONTENT_TYPE, content_type(&name)), (CACHE_CONTROL, IMMUTABLE)], text).into_response())
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, suffix)| suffix) {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some(_) | None => "text/plain; charset=utf-8",
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::Arc;

    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use axum::http::header::CONTENT_ENCODING;
    use dtask_core::id::NodeId;
    use tower::ServiceExt as _;

    use super::*;
    use crate::host::inbox::inbox;
    use crate::host::status::NodeStatus;
    use crate::http::origin::AllowedHosts;
    use crate::service::Service;

    async fn send(path: &str, encoding: &str) -> Response {
        let (handle, _inbox) = inbox();
        let service = Service::new(handle, Arc::new(NodeStatus::new(NodeId(1))), None);
        let request = Request::get(path).header("accept-encoding", encoding);
        let request = request.body(Body::empty()).expect("it is well formed");
        let response =
            crate::http::router(Arc::new(service), AllowedHosts::default()).oneshot(request).await;
        response.expect("it answers")
    }

    /// Returns the status, the `Cache-Control` header and the body.
    async fn get(path: &str) -> (u16, String, String) {
        let response = send(path, "identity").await;
        let status = response.status().as_u16();
        let cache_control = response
            .headers()
            .get(CACHE_CONTROL)
            .and_then(|cache_control| cache_control.to_str().ok());
        let cache_control = cache_control.unwrap_or_default().to_owned();
        let body = to_bytes(response.into_body(), 1 << 20).await.expect("it is whole");
        (status, cache_control, String::from_utf8_lossy(&body).into_owned())
    }

    #[tokio::test]
    async fn every_ui_path_serves_the_page_and_its_files() {
        for address in UI_PATHS {
            let (status, cache_control, page) = get(&address.replace(['{', '}'], "")).await;
            assert_eq!((status, &*cache_control), (200, "no-cache"), "{address}");
            for name in PRELOADED {
                let link = format!(r#"<link rel="modulepreload" href="/ui/{}/{name}" />"#, hash());
                assert!(page.contains(&link), "{address} does not preload {name}");
            }
            if address == "/" {
                for link in page.split('"').filter(|word| word.starts_with("/ui/")) {
                    assert_eq!(get(link).await.0, 200, "{link}");
                }
            }
        }
    }

    #[tokio::test]
    async fn files_are_served_unchanged_cached_and_compressed() {
        for name in NAMES.iter().filter(|name| **name != INDEX) {
            let text = read(name).expect("the file exists").into_owned();
            let response = get(&format!("/ui/{}/{name}", hash())).await;
            assert!(response == (200, IMMUTABLE.to_owned(), text), "{name}");
        }
        let response = send(&format!("/ui/{}/app.js", hash()), "gzip").await;
        assert_eq!(response.headers()[CONTENT_ENCODING], "gzip");
        assert_eq!(response.headers()[CONTENT_TYPE], "text/javascript; charset=utf-8");
    }

    #[test]
    fn path_cannot_inject_a_preload_link() {
        assert!(
            preload_links("/tasks/a~1~b/runs/2").contains("</v1/tasks/a~1~b?consistency=stale>")
        );
        assert_eq!(preload_links("/tasks/a>;rel=preconnect,<b"), preload_links("/queues"));
    }

    #[tokio::test]
    async fn api_responses_are_not_cached() {
        assert_eq!(get("/v1/nothing").await.1, "no-store");
    }

    #[tokio::test]
    async fn other_versions_and_unlisted_files_are_not_served() {
        let (status, cache_control, _) = get("/ui/0/app.js").await;
        assert_eq!((status, &*cache_control), (404, "no-store"));
        for name in ["none.js", "index.html", "../Cargo.toml", "%2e%2e%2fserver%2fCargo.toml"] {
            assert_eq!(get(&format!("/ui/{}/{name}", hash())).await.0, 404, "{name}");
        }
    }
}
