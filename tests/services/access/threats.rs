//! The threats of SECURITY.md against a secured cluster, one function each.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dtask_tests::cluster::{ProcessOptions, dtask};

use super::certificates::{DAY, NODE, can_call_raft, issue};
use super::{SecuredCluster, file_option, routes};

/// A response. gRPC authentication errors are mapped to the corresponding HTTP status.
#[derive(Debug)]
pub(super) struct CurlResponse {
    pub(super) status: u16,
    pub(super) body: String,
}

impl SecuredCluster {
    /// Creates an access token, waits until all nodes know it, and returns its `authorization`
    /// header.
    pub(super) fn bearer(&self, name: &str, words: &[&str]) -> Result<String> {
        let file = std::fs::read_to_string(&self.token(name, words)?[1])?;
        let token = file.split('"').find(|word| word.starts_with("dtask_")).context("a token")?;
        let bearer = format!("authorization: Bearer {token}");
        let ask = |id| format!("https://127.0.0.1:{}/v1/queues", self.cluster.http_port(id));
        let asks: Vec<String> = self.cluster.ids().map(ask).collect();
        self.cluster.until("all know the token", Duration::from_secs(30), |_| {
            let knows = |answer: &CurlResponse| [200, 403].contains(&answer.status);
            Ok(self.curl(&[&bearer], &asks)?.iter().all(knows).then(|| bearer.clone()))
        })
    }

    /// Sends requests, each a line of curl's options, with the same headers.
    pub(super) fn curl(&self, headers: &[&str], requests: &[String]) -> Result<Vec<CurlResponse>> {
        let mut curl = Command::new("curl");
        for (place, request) in requests.iter().enumerate() {
            curl.args((place > 0).then_some("--next"));
            curl.args(["-sSk", "--noproxy", "*", "--path-as-is", "--max-time", "20"]);
            curl.args(["-w", "\u{1}%{http_code}\u{1}%header{grpc-status}\u{2}"]);
            curl.args(headers.iter().flat_map(|header| ["-H", header])).args(request.split(' '));
        }
        let output = curl.output()?;
        let answer = |text: &str| match text.split('\u{1}').collect::<Vec<_>>()[..] {
            [_, "200", "16"] => Some(CurlResponse { status: 401, body: String::new() }),
            [_, "200", "7"] => Some(CurlResponse { status: 403, body: String::new() }),
            [_, "000", _] => None,
            [body, status, _] => {
                Some(CurlResponse { status: status.parse().ok()?, body: body.into() })
            }
            _ => None,
        };
        let text = String::from_utf8_lossy(&output.stdout);
        let answers: Vec<CurlResponse> = text.split('\u{2}').map_while(answer).collect();
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(answers.len() == requests.len(), "{:?}: {stderr}", requests.get(answers.len()));
        Ok(answers)
    }
}

#[test]
fn secured_cluster_withstands_its_threats() -> Result<()> {
    let mut secured = SecuredCluster::start()?;
    let access = secured.token("w1", &["--role", "worker", "--type", "*"])?.remove(1);
    let environment = vec![("DTASK_ACCESS".to_owned(), access)];
    let args = ["--handler", "copy=cat"].map(str::to_owned).into();
    secured.cluster.start_worker_at(
        "w1",
        2,
        ProcessOptions { environment, args, ..ProcessOptions::default() },
    )?;
    for (name, threat) in [
        (
            "a neighbour",
            routes::no_route_reaches_beyond_a_scope as fn(&SecuredCluster) -> Result<()>,
        ),
        ("any holder", routes::every_call_takes_its_role),
        ("a stranger", stranger),
        ("a listener", eavesdropper),
        ("a submitter", submitter),
        ("an heir", id_reuser),
        ("a handler", handler),
    ] {
        let begun = Instant::now();
        threat(&secured).with_context(|| format!("{name}\n{}", secured.cluster.logs()))?;
        println!("{name} is withstood in {:.1?}", begun.elapsed());
    }
    thief(secured)
}

/// There is no default token, forgeable cookie or trusted header. Abandoned TLS handshakes block
/// nobody.
fn stranger(secured: &SecuredCluster) -> Result<()> {
    let (grpc, http) = (secured.cluster.grpc_port(1), secured.cluster.http_port(1));
    let mut silent = Vec::new();
    for port in [grpc, http].repeat(100) {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.write_all(b"\x16\x03\x01\x02\x00")?;
        silent.push(stream);
    }
    let call = "/dtask.v1.AccessService/ListTokens -X POST -H content-type:application/grpc";
    let asks =
        [format!("https://127.0.0.1:{http}/v1/tokens"), format!("https://127.0.0.1:{grpc}{call}")];
    let reader = secured.bearer("reader", &["--role", "read"])?;
    for (headers, status) in [
        (&["authorization: Bearer"][..], 401),
        (&["authorization: Bearer key"], 401),
        (&["authorization: Basic YWRtaW46YWRtaW4="], 401),
        (&["cookie: __Host-dtask="], 401),
        (&["cookie: __Host-dtask=reader"], 401),
        (&[&reader[..reader.len() - 1]], 401),
        (&["dtask-forwarded: 1", "dtask-caller: key"], 401),
        (&["dtask-forwarded: 1", "dtask-caller: key", &reader], 403),
    ] {
        let answers = secured.curl(headers, &asks)?;
        ensure!(answers.iter().all(|it| it.status == status), "{headers:?}: {answers:?}");
    }
    // A page on a neighbouring host can make a browser send the cookie, but no other header, to any
    // port.
    let cookie = reader.replace("authorization: Bearer ", "cookie: __Host-dtask=");
    let [page, call] = &secured.curl(&[&cookie], &asks)?[..] else { bail!("two answers") };
    ensure!((page.status, call.status) == (403, 401), "{page:?}, {call:?}");
    ensure!(secured.cluster.log_of(1).contains("request denied"), "it is not reported");
    let data = secured.cluster.folder().join("open").display().to_string();
    let open = ["serve", "--join", "127.0.0.1:1", "--grpc", "0.0.0.0:0", "--data", &data];
    ensure!(secured.refused(&[], &open)?.contains("--cluster-key"), "it listens without a key");
    Ok(())
}

/// Neither a token nor a payload is readable on the wire.
fn eavesdropper(secured: &SecuredCluster) -> Result<()> {
    let pass_on = |mut from: &TcpStream, mut to: &TcpStream| {
        let (mut heard, mut piece) = (Vec::new(), [0; 4_096]);
        while let Ok(count @ 1..) = from.read(&mut piece)
            && to.write_all(&piece[..count]).is_ok()
        {
            heard.extend(&piece[..count]);
        }
        let _gone = to.shutdown(Shutdown::Both);
        heard
    };
    let tap = TcpListener::bind("127.0.0.1:0")?;
    let bearer = secured.bearer("tapped", &["--role", "read"])?;
    let ask = format!("--http1.1 https://{}/v1/tasks/theirs", tap.local_addr()?);
    let node = TcpStream::connect(("127.0.0.1", secured.cluster.http_port(1)))?;
    let heard = std::thread::spawn(move || {
        let (caller, _) = tap.accept().ok()?;
        std::thread::scope(|scope| {
            let back = scope.spawn(|| pass_on(&node, &caller));
            Some([pass_on(&caller, &node), back.join().ok()?].concat())
        })
    });
    ensure!(secured.curl(&[&bearer], &[ask])?[0].body.contains("s3cret"), "nothing was said");
    let heard: Vec<u8> = heard.join().ok().flatten().context("the tap broke")?;
    let heard = String::from_utf8_lossy(&heard);
    ensure!(!heard.contains("s3cret") && !heard.contains("dtask_"), "it is not encrypted");
    Ok(())
}

/// A payload is only data: no shell interprets it, no node fetches its URLs, and no path reaches a
/// file.
fn submitter(secured: &SecuredCluster) -> Result<()> {
    let bearer = secured.bearer("shop", &["--role", "submit"])?;
    let shop = file_option("--access", &secured.cluster.folder().join("shop"));
    secured.refused(&shop, &["submit", "--", "true"])?;
    let inside = TcpListener::bind("127.0.0.1:0")?;
    let url = format!(r#"{{"url":"http://{}/"}}"#, inside.local_addr()?);
    let _accepted_or_not = secured.run_cli(&shop, &["submit", "http", "--payload", &url])?;
    let mark = secured.cluster.folder().join("owned");
    let code = format!("$(touch {0}); touch {0}", mark.display());
    secured.run_ok(&shop, &["submit", "copy", "--name", &code, "--payload", &code, "--wait"])?;
    inside.set_nonblocking(true)?;
    ensure!(!mark.exists() && inside.accept().is_err(), "a payload was taken for an order");
    let (port, key) = (secured.cluster.http_port(1), &secured.node_options[1]);
    let ways = ["", "/../../../..", "/%2e%2e/%2e%2e/%2e%2e", "/pages/../../../.."];
    let asks = ways.map(|way| format!("https://127.0.0.1:{port}{way}{key}"));
    let answers = secured.curl(&[&bearer], &asks)?;
    ensure!(answers.iter().all(|it| !it.body.contains("PRIVATE KEY")), "the key is served");
    Ok(())
}

/// A client that reuses the id of a deleted task cannot read that task's data.
fn id_reuser(secured: &SecuredCluster) -> Result<()> {
    secured.line(&secured.node_options, "run --id estate -- echo s3cret")?;
    let bearer = secured.bearer("heir", &["--role", "submit", "--queue", "mail"])?;
    let reader = secured.bearer("notary", &["--role", "read"])?;
    let (_, list) = secured.http(1, &[&reader], "GET /v1/tasks/estate/executions")?;
    let list: serde_json::Value = serde_json::from_str(&list)?;
    let old = format!("executions/{}", list["executions"][0]["id"]);
    secured.line(&secured.node_options, "task delete estate")?;
    let submit = r#"POST /v1/tasks {"id":"estate","type":"idle","queue":"mail"}"#;
    ensure!(secured.http(1, &[&bearer], submit)?.0 == 201, "the id is not free");
    let shows = |who: &str, path: &str| {
        secured.http(1, &[who], &format!("GET /v1/{path}")).map(|(_, body)| body.contains("s3cret"))
    };
    let logs = format!("{old}/logs");
    ensure!(shows(&reader, &logs)?, "history has no data to protect");
    for path in [&old, &logs, "tasks/estate/executions", "tasks/estate/logs?follow=false"] {
        ensure!(!shows(&bearer, path)?, "the new owner can read {path}");
    }
    Ok(())
}

/// A command inherits no credentials, and a worker that can read the cluster key refuses to run
/// any.
fn handler(secured: &SecuredCluster) -> Result<()> {
    let text = secured.run_ok(&secured.node_options, &["run", "--", "env"])?;
    ensure!(text.contains("DTASK_TASK_ID") && !text.contains("DTASK_ACCESS"), "{text}");
    let text = secured.refused(&secured.node_options, &["work", "--allow-exec"])?;
    ensure!(text.contains("can open this key"), "{text}");
    Ok(())
}

/// A backup contains no usable credential. A stolen key works until it is rotated, and a revoked
/// token stays revoked when an older backup is restored.
fn thief(mut secured: SecuredCluster) -> Result<()> {
    let folder = secured.cluster.folder().to_owned();
    let path = |name: &str| folder.join(name).display().to_string();
    let bearer = secured.bearer("planted", &["--role", "admin"])?;
    secured.run_ok(&secured.node_options, &["cluster", "backup", &path("all.dtask")])?;
    let backup = String::from_utf8_lossy(&std::fs::read(path("all.dtask"))?).into_owned();
    let token = bearer.rsplit(' ').next().context("a token")?;
    ensure!(backup.contains("planted") && !backup.contains(token), "the backup has the token");
    secured.run_ok(&secured.node_options, &["token", "revoke", "planted"])?;

    std::fs::copy(&secured.node_options[1], path("ca.key"))?;
    ensure!(dtask().args(["cluster", "key", &path("new.key")]).status()?.success(), "no new key");
    let old = std::fs::read_to_string(path("ca.key"))?;
    let new = std::fs::read_to_string(path("new.key"))?;
    std::fs::write(path("ca.pem"), secured.run_ok(&secured.node_options, &["cluster", "ca"])?)?;
    issue(&folder, "thief", NODE, 20 * 365 * DAY)?;
    ensure!(can_call_raft(&secured.cluster, "thief")?, "the key makes no node");
    let shop = path("shop");
    for keys in [format!("{old}{new}"), format!("{new}{old}"), new] {
        std::fs::write(&secured.node_options[1], keys)?;
        for id in secured.cluster.ids() {
            secured.cluster.kill(id)?;
            secured.cluster.start(id)?;
        }
        secured.run_ok(&secured.node_options, &["token", "refresh", &shop])?;
        secured.run_ok(&file_option("--access", shop.as_ref()), &["submit", "copy"])?;
    }
    // Once node 1 is back, it refuses the old key.
    secured.cluster.until("node 1 is back", Duration::from_secs(30), |cluster| {
        Ok(TcpStream::connect(cluster.address(1)).ok())
    })?;
    ensure!(!can_call_raft(&secured.cluster, "thief")?, "the old key still makes a node");

    secured.cluster.until("history has the revoke", Duration::from_secs(30), |_| {
        let reported = secured.run_cli(&secured.node_options, &["audit", "planted"])?.stdout;
        Ok(String::from_utf8_lossy(&reported).contains("revoke").then_some(()))
    })?;
    secured.cluster.kill_all();
    std::fs::remove_dir_all(secured.cluster.data(1))?;
    let (file, data, url) =
        (path("all.dtask"), path("node1"), format!("sqlite:{}", path("history.db")));
    secured.run_ok(
        &secured.node_options,
        &["cluster", "restore", &file, "--data", &data, "--history", &url],
    )?;
    secured.cluster.start(1)?;
    let tokens = secured.run_ok(&secured.node_options, &["token", "list"])?;
    ensure!(tokens.contains("shop") && !tokens.contains("planted"), "{tokens}");
    Ok(())
}
