//! Checks every gRPC call and HTTP route with every role and scope. The calls, routes and required
//! roles are read from the sources, so new ones are covered automatically.

use anyhow::{Context as _, Result, ensure};
use dtask_tests::{files, required_roles, root, text};

use super::SecuredCluster;

const ROLES: [&str; 5] = ["metrics", "read", "submit", "operate", "admin"];
const SCOPES: [&[&str]; 4] =
    [&[], &["--queue", "mail"], &["--type", "resize"], &["--namespace", "shop"]];
/// The name prefixes of read-only calls.
const READ_PREFIXES: [&str; 8] =
    ["Get", "List", "Wait", "Watch", "Stream", "Explain", "Count", "Latest"];

/// One gRPC method or HTTP route, with the name of its call.
struct ApiEndpoint {
    call: String,
    /// The HTTP method, or empty for gRPC.
    method: String,
    path: String,
}

fn endpoints() -> Vec<ApiEndpoint> {
    let mut ways = Vec::new();
    for (_, schema) in files("proto/dtask", "proto").iter().map(|path| text(path)) {
        let mut service = "";
        for line in schema.lines() {
            match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
                ["service", name, ..] => service = name,
                ["rpc", call, ..] => {
                    let path = format!("/dtask.v1.{service}/{call}");
                    ways.push(ApiEndpoint { call: call.to_owned(), method: String::new(), path });
                }
                _ => {}
            }
        }
    }
    let (_, routes) = text(&root().join("runtime/server/src/http/routes.rs"));
    for route in routes.split("    Route::").skip(1) {
        if let [_, line, _, call, ..] = route.split('"').collect::<Vec<_>>()[..]
            && let Some((method, path)) = line.split_once(' ')
        {
            ways.push(ApiEndpoint { call: call.into(), method: method.into(), path: path.into() });
        }
    }
    ways
}

impl ApiEndpoint {
    fn path_to(&self, id: &str) -> String {
        let parts = self.path.split('/').map(|part| match part {
            "{run}" => "1",
            "{id}" if self.path.starts_with("/v1/executions") => "1",
            _ if part.starts_with('{') => id,
            _ => part,
        });
        parts.collect::<Vec<_>>().join("/")
    }

    /// The curl options for a request that is authorized but cannot be parsed, so that it changes
    /// nothing.
    fn probe(&self, secured: &SecuredCluster, node: usize) -> String {
        let (grpc, http) = (secured.cluster.grpc_port(node), secured.cluster.http_port(node));
        let (path, to) = (self.path_to("nothing"), "-o /dev/null https://127.0.0.1");
        match &*self.method {
            "" => format!("-X POST -H content-type:application/grpc {to}:{grpc}{path}"),
            "GET" | "DELETE" => format!("--http1.1 -X {} {to}:{http}{path}?odd=1", self.method),
            method => format!("--http1.1 -X {method} --json [ {to}:{http}{path}?odd=1"),
        }
    }
}

pub(super) fn every_call_takes_its_role(secured: &SecuredCluster) -> Result<()> {
    let (ways, needs) = (endpoints(), required_roles());
    ensure!(ways.len() > 100, "only {} calls and routes were found", ways.len());
    let (anybody, reader) = (("anybody".to_owned(), false), ("read".to_owned(), true));
    let scraper = ("metrics".to_owned(), true);
    let of = |endpoint: &ApiEndpoint| match &*endpoint.path {
        "/healthz" | "/readyz" | "/voterz" | "/openapi.json" | "/v1/logout" => Ok(&anybody),
        path if path.starts_with("/v1/sso") => Ok(&anybody),
        "/metrics" => Ok(&scraper),
        "/v1/login" => Ok(&reader),
        path => needs.get(&endpoint.call).with_context(|| format!("who may ask for {path}?")),
    };
    for endpoint in ways.iter().filter(|endpoint| !endpoint.call.is_empty()) {
        let (least, path) = (&*of(endpoint)?.0, &endpoint.path);
        let looks = READ_PREFIXES.iter().any(|word| endpoint.call.starts_with(word));
        ensure!(
            least != "read" || looks && ["", "GET"].contains(&&*endpoint.method),
            "{path}: read"
        );
        ensure!(path.contains("PeerService") == (least == "node"), "{path}: {least}");
        ensure!(!path.contains("AccessService") || least == "admin", "{path}: {least}");
    }
    let mut holders = vec![("", false, String::new())];
    for role in ROLES.into_iter().chain(["worker"]) {
        let has_scopes = !["admin", "metrics"].contains(&role);
        for scope in SCOPES.iter().filter(|scope| has_scopes || scope.is_empty()) {
            let words = [&["--role", role], *scope].concat();
            let bearer = secured.bearer(&format!("walker-{}", holders.len()), &words)?;
            holders.push((role, !scope.is_empty(), bearer));
        }
    }
    let rank = |role: &str| ROLES.iter().position(|it| *it == role);
    for (number, (role, confined, bearer)) in holders.iter().enumerate() {
        let probes: Vec<String> =
            ways.iter().map(|endpoint| endpoint.probe(secured, number % 3 + 1)).collect();
        for (endpoint, answer) in ways.iter().zip(secured.curl(&[bearer], &probes)?) {
            let (least, everything) = of(endpoint)?;
            let enough = role == least || rank(least).is_some_and(|it| rank(role) >= Some(it));
            let expected = match &**least {
                "anybody" => None,
                _ if least == "node" || role.is_empty() => Some(401),
                _ => (!enough || *everything && *confined).then_some(403),
            };
            let ApiEndpoint { method, path, .. } = endpoint;
            let refusal = Some(answer.status).filter(|status| [401, 403].contains(status));
            ensure!(
                refusal == expected,
                "{role} (confined: {confined}), {method} {path}: {answer:?}"
            );
        }
    }
    println!("{} calls and routes, {} callers", ways.len(), holders.len());
    Ok(())
}

/// P12.4: no route reads or changes a task outside a token's scope.
pub(super) fn no_route_reaches_beyond_a_scope(secured: &SecuredCluster) -> Result<()> {
    let key = secured.with_key();
    let submit = "submit exec --id theirs --every 1h --name s3cret --payload";
    let payload = r#"{"argv":["echo","s3cret"]}"#;
    secured.run_ok(&key, &submit.split(' ').chain([payload]).collect::<Vec<_>>())?;
    secured.run_ok(&key, &["task", "trigger", "theirs"])?;
    secured.run_ok(&key, &["task", "wait", "theirs"])?;
    let look = || secured.run_ok(&key, &["task", "get", "theirs", "-o", "json"]);
    let before = look()?;
    let mut ways = endpoints();
    ways.retain(|endpoint| endpoint.method == "GET" || endpoint.path.starts_with("/v1/tasks/{id}"));
    for (number, scope) in SCOPES.iter().enumerate().skip(1) {
        let words = [&["--role", "operate"], *scope].concat();
        let bearer = secured.bearer(&format!("neighbour-{number}"), &words)?;
        let ask = |endpoint: &ApiEndpoint| {
            let body = match &*endpoint.method {
                "GET" | "DELETE" => "",
                "POST" => "--json {} ",
                _ => r#"--json {"type":"resize","queue":"mail","every":"1h"} "#,
            };
            let (port, path) = (secured.cluster.http_port(number), endpoint.path_to("theirs"));
            format!("--http1.1 -X {} {body}https://127.0.0.1:{port}{path}", endpoint.method)
        };
        let asks: Vec<String> = ways.iter().map(ask).collect();
        for (endpoint, answer) in ways.iter().zip(secured.curl(&[&bearer], &asks)?) {
            let kept_out = answer.status >= 400 || !endpoint.path.contains("{id}");
            let ApiEndpoint { method, path, .. } = endpoint;
            ensure!(kept_out && !answer.body.contains("s3cret"), "{method} {path}: {answer:?}");
        }
    }
    ensure!(look()? == before, "the task has changed");
    Ok(())
}
