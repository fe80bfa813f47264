//! The web page: what a browser gets at the addresses that people see. Their data stands behind the
//! same address with `/v1` in front, and the page asks for it as any other caller does.

use std::sync::LazyLock;

use axum::Router;
use axum::http::Uri;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LINK, REFERRER_POLICY,
};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use xxhash_rust::xxh3::Xxh3;

use super::Surface;
use super::files::{INDEX, SERVED, served};
use super::input::Path;
use super::response::{Answer, no_such_path};

/// Addresses that people see. What stands there is the page's own affair.
const ADDRESSES: [&str; 15] = [
    "/",
    "/tasks",
    "/tasks/{id}",
    "/tasks/{id}/edit",
    "/tasks/{id}/runs/{run}",
    "/executions",
    "/executions/{id}",
    "/errors",
    "/fires",
    "/queues",
    "/queues/{name}",
    "/workers",
    "/cluster",
    "/audit",
    "/new",
];

/// Nothing runs, shows or leaves but what this node serves. lit-html makes its templates under a
/// policy of its own; no text of a task ever becomes one.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
     require-trusted-types-for 'script'; trusted-types lit-html";

/// Files lie under the hash of all of them: a browser never asks twice for one, nor mixes two versions.
const FOR_EVER: &str = "public, max-age=31536000, immutable";
/// Where the page names that hash.
const HASH: &str = "{hash}";

/// Of all files, as a release has them; a debug build reads them anew.
fn hash() -> String {
    static ONCE: LazyLock<String> = LazyLock::new(fresh_hash);
    if cfg!(debug_assertions) { fresh_hash() } else { ONCE.clone() }
}

fn fresh_hash() -> String {
    let mut hash = Xxh3::new();
    for name in SERVED {
        hash.update(served(name).unwrap_or_default().as_bytes());
    }
    format!("{:016x}", hash.digest())
}

pub(super) fn routes() -> Router<Surface> {
    let pages = ADDRESSES.iter().fold(Router::new(), |all, address| all.route(address, get(index)));
    let file = "/ui/{hash}/{*name}";
    pages.route(file, get(self::file))
}

async fn index(uri: Uri) -> Response {
    let hash = hash();
    let page = served(INDEX).unwrap_or_default().replace(HASH, &hash);
    let ahead = ahead(uri.path(), &hash);
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (REFERRER_POLICY, "no-referrer"),
        (LINK, ahead.as_str()),
    ];
    (headers, page).into_response()
}

/// What the page at `path` will ask for first, to the letter: the browser sends it before any script runs.
fn ahead(path: &str, hash: &str) -> String {
    let call = |call: &str| format!("</v1/{call}>; rel=preload; as=fetch; crossorigin");
    let mut links = vec![call("cluster"), call("troubles")];
    // Anybody can write an address: nothing in it may end a link.
    let is_plain = |id: &&str| id.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:~".contains(c));
    let task = path.strip_prefix("/tasks/").and_then(|rest| rest.split("/runs/").next());
    if let Some(id) = task.filter(is_plain) {
        let runs = format!("tasks/{id}/runs?order_by=run+desc&page_size=100&consistency=stale");
        links.extend([call(&format!("tasks/{id}?consistency=stale")), call(&runs)]);
    } else if path != "/" {
        links.push(format!("</ui/{hash}/rest.js>; rel=modulepreload"));
    }
    links.join(", ")
}

/// While a cluster is upgraded, a page of one version may ask a node of another: it gets that node's
/// file, and does not keep it. The page itself is never one of them: here it would come without its policy.
async fn file(Path((wanted, name)): Path<(String, String)>, uri: Uri) -> Answer {
    let Some(text) = served(&name).filter(|_| name != INDEX) else {
        return Err(no_such_path(uri).await);
    };
    let keep = if wanted == hash() { FOR_EVER } else { "no-store" };
    Ok(([(CONTENT_TYPE, kind(&name)), (CACHE_CONTROL, keep)], text).into_response())
}

fn kind(name: &str) -> &'static str {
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
    use dtask_core::id::NodeId;
    use tower::ServiceExt as _;

    use super::*;
    use crate::host::inbox::inbox;
    use crate::host::status::NodeStatus;
    use crate::http::origin::Names;
    use crate::service::Service;

    /// Everything, as it is sent: more than this is another kind of page.
    const ALL_BYTES_MAX: usize = 76 * 1024;
    /// What the first page and a task's need.
    const FIRST_BYTES_MAX: usize = 40 * 1024;

    async fn ask(path: &str, encoding: &str) -> Response {
        let (handle, _inbox) = inbox();
        let service = Service::new(handle, Arc::new(NodeStatus::new(NodeId(1))), None);
        let request = Request::get(path).header("accept-encoding", encoding);
        let request = request.body(Body::empty()).expect("it is well formed");
        let answer =
            crate::http::router(Arc::new(service), Names::default()).oneshot(request).await;
        answer.expect("it answers")
    }

    /// Status, what the answer says of keeping it, and its text.
    async fn get(path: &str) -> (u16, String, String) {
        let answer = ask(path, "identity").await;
        let status = answer.status().as_u16();
        let keep = answer.headers().get(CACHE_CONTROL).and_then(|keep| keep.to_str().ok());
        let keep = keep.unwrap_or_default().to_owned();
        let body = to_bytes(answer.into_body(), 1 << 20).await.expect("it is whole");
        (status, keep, String::from_utf8_lossy(&body).into_owned())
    }

    #[tokio::test]
    async fn every_address_has_the_page_and_the_page_has_its_files() {
        for address in ADDRESSES {
            let (status, keep, page) = get(&address.replace(['{', '}'], "")).await;
            assert_eq!((status, &*keep), (200, "no-cache"), "{address}");
            let links: Vec<&str> =
                page.split('"').filter(|word| word.starts_with("/ui/")).collect();
            assert_eq!(links.len(), 3, "{page}");
            if address == "/" {
                for link in links {
                    let (status, keep, _) = get(link).await;
                    assert_eq!((status, &*keep), (200, FOR_EVER), "{link}");
                }
            }
        }
    }

    #[tokio::test]
    async fn page_stays_small() {
        let (mut all, mut first) = (0, 0);
        for name in SERVED {
            let path = if name == INDEX { "/".to_owned() } else { format!("/ui/0/{name}") };
            let answer = ask(&path, "gzip").await;
            assert_eq!(answer.status().as_u16(), 200, "{name}");
            let bytes = to_bytes(answer.into_body(), 1 << 20).await.expect("it is whole").len();
            all += bytes;
            first += if name == "rest.js" || name.starts_with("vendor/") { 0 } else { bytes };
        }
        assert!(all <= ALL_BYTES_MAX, "all of it has {all} bytes");
        assert!(first <= FIRST_BYTES_MAX, "the first screen has {first} bytes");
    }

    #[test]
    fn address_adds_no_link_of_its_own() {
        assert!(ahead("/tasks/a~1~b/runs/2", "0").contains("</v1/tasks/a~1~b?consistency=stale>"));
        assert_eq!(ahead("/tasks/a>;rel=preconnect,<b", "0"), ahead("/queues", "0"));
    }

    #[tokio::test]
    async fn no_answer_of_the_api_is_kept() {
        assert_eq!(get("/v1/nothing").await.1, "no-store");
    }

    #[tokio::test]
    async fn file_of_another_version_is_not_kept_and_no_other_file_is_served() {
        assert_eq!(get("/ui/0/first.js").await.1, "no-store");
        for name in ["app.js", "index.html", "../Cargo.toml", "%2e%2e%2fCargo.toml"] {
            assert_eq!(get(&format!("/ui/0/{name}")).await.0, 404, "{name}");
        }
    }
}
