//! The threats of SECURITY.md against a secured cluster, one function each.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dtask_tests::cluster::{Place, dtask};

use super::certificates::{DAY, NODE, issue, speaks_raft};
use super::{Closed, shown, walk};

/// A response. gRPC authentication errors are mapped to the corresponding HTTP status.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) body: String,
}

impl Closed {
    /// Creates an access token, waits until all nodes know it, and returns its `authorization`
    /// header.
    pub(super) fn bearer(&self, name: &str, words: &[&str]) -> Result<String> {
        let file = std::fs::read_to_string(&self.token(name, words)?[1])?;
        let token = file.split('"').find(|word| word.starts_with("dtask_")).context("a token")?;
        let bearer = format!("authorization: Bearer {token}");
        let ask = |id| format!("https://127.0.0.1:{}/v1/queues", self.cluster.http_port(id));
        let asks: Vec<String> = self.cluster.ids().map(ask).collect();
        self.cluster.until("all know the token", Duration::from_secs(30), |_| {
            let knows = |answer: &Answer| [200, 403].contains(&answer.status);
            Ok(self.curl(&[&bearer], &asks)?.iter().all(knows).then(|| bearer.clone()))
        })
    }

    /// Sends requests, each a line of curl's options, with the same headers.
    pub(super) fn curl(&self, headers: &[&str], requests: &[String]) -> Result<Vec<Answer>> {
        let mut curl = Command::new("curl");
        for (place, request) in requests.iter().enumerate() {
            curl.args((place > 0).then_some("--next"));
            curl.args(["-sSk", "--noproxy", "*", "--path-as-is", "--max-time", "20"]);
            curl.args(["-w", "\u{1}%{http_code}\u{1}%header{grpc-status}\u{2}"]);
            curl.args(headers.iter().flat_map(|header| ["-H", header])).args(request.split(' '));
        }
        let output = curl.output()?;
        let answer = |said: &str| match said.split('\u{1}').collect::<Vec<_>>()[..] {
            [_, "200", "16"] => Some(Answer { status: 401, body: String::new() }),
            [_, "200", "7"] => Some(Answer { status: 403, body: String::new() }),
            [_, "000", _] => None,
            [body, status, _] => Some(Answer { status: status.parse().ok()?, body: body.into() }),
            _ => None,
        };
        let said = String::from_utf8_lossy(&output.stdout);
        let answers: Vec<Answer> = said.split('\u{2}').map_while(answer).collect();
        let cried = String::from_utf8_lossy(&output.stderr);
        ensure!(answers.len() == requests.len(), "{:?}: {cried}", requests.get(answers.len()));
        Ok(answers)
    }
}

#[test]
fn secured_cluster_withstands_its_threats() -> Result<()> {
    let mut closed = Closed::start()?;
    let access = closed.token("w1", &["--role", "worker", "--type", "*"])?.remove(1);
    let environment = vec![("DTASK_ACCESS".to_owned(), access)];
    let words = ["--handler", "copy=cat"].map(str::to_owned).into();
    closed.cluster.start_worker_at("w1", 2, Place { environment, words, ..Place::default() })?;
    for (name, threat) in [
        ("a neighbour", walk::no_route_reaches_beyond_a_scope as fn(&Closed) -> Result<()>),
        ("any holder", walk::every_call_takes_its_role),
        ("a stranger", stranger),
        ("a listener", listener),
        ("a submitter", submitter),
        ("an heir", heir),
        ("a handler", handler),
    ] {
        let begun = Instant::now();
        threat(&closed).with_context(|| format!("{name}\n{}", closed.cluster.logs()))?;
        println!("{name} is withstood in {:.1?}", begun.elapsed());
    }
    thief(closed)
}

/// There is no default token, forgeable cookie or trusted header. Abandoned TLS handshakes block
/// nobody.
fn stranger(closed: &Closed) -> Result<()> {
    let (grpc, http) = (closed.cluster.grpc_port(1), closed.cluster.http_port(1));
    let mut silent = Vec::new();
    for port in [grpc, http].repeat(100) {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.write_all(b"\x16\x03\x01\x02\x00")?;
        silent.push(stream);
    }
    let call = "/dtask.v1.AccessService/ListTokens -X POST -H content-type:application/grpc";
    let asks =
        [format!("https://127.0.0.1:{http}/v1/tokens"), format!("https://127.0.0.1:{grpc}{call}")];
    let reader = closed.bearer("reader", &["--role", "read"])?;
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
        let answers = closed.curl(headers, &asks)?;
        ensure!(answers.iter().all(|it| it.status == status), "{headers:?}: {answers:?}");
    }
    // A page on a neighbouring host can make a browser send the cookie, but no other header, to any
    // port.
    let cookie = reader.replace("authorization: Bearer ", "cookie: __Host-dtask=");
    let [page, call] = &closed.curl(&[&cookie], &asks)?[..] else { bail!("two answers") };
    ensure!((page.status, call.status) == (403, 401), "{page:?}, {call:?}");
    ensure!(closed.cluster.log_of(1).contains("request denied"), "nobody hears of it");
    let data = closed.cluster.folder().join("open").display().to_string();
    let open = ["serve", "--join", "127.0.0.1:1", "--grpc", "0.0.0.0:0", "--data", &data];
    ensure!(closed.refused(&[], &open)?.contains("--cluster-key"), "it listens without a key");
    Ok(())
}

/// Neither a token nor a payload is readable on the wire.
fn listener(closed: &Closed) -> Result<()> {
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
    let bearer = closed.bearer("tapped", &["--role", "read"])?;
    let ask = format!("--http1.1 https://{}/v1/tasks/theirs", tap.local_addr()?);
    let node = TcpStream::connect(("127.0.0.1", closed.cluster.http_port(1)))?;
    let heard = std::thread::spawn(move || {
        let (caller, _) = tap.accept().ok()?;
        std::thread::scope(|scope| {
            let back = scope.spawn(|| pass_on(&node, &caller));
            Some([pass_on(&caller, &node), back.join().ok()?].concat())
        })
    });
    ensure!(closed.curl(&[&bearer], &[ask])?[0].body.contains("s3cret"), "nothing was said");
    let heard: Vec<u8> = heard.join().ok().flatten().context("the tap broke")?;
    let heard = String::from_utf8_lossy(&heard);
    ensure!(!heard.contains("s3cret") && !heard.contains("dtask_"), "it is not encrypted");
    Ok(())
}

/// A payload is only data: no shell interprets it, no node fetches its URLs, and no path reaches a
/// file.
fn submitter(closed: &Closed) -> Result<()> {
    let bearer = closed.bearer("shop", &["--role", "submit"])?;
    let shop = shown("--access", &closed.cluster.folder().join("shop"));
    closed.refused(&shop, &["submit", "--", "true"])?;
    let inside = TcpListener::bind("127.0.0.1:0")?;
    let url = format!(r#"{{"url":"http://{}/"}}"#, inside.local_addr()?);
    let _accepted_or_not = closed.say(&shop, &["submit", "http", "--payload", &url])?;
    let mark = closed.cluster.folder().join("owned");
    let code = format!("$(touch {0}); touch {0}", mark.display());
    closed.done(&shop, &["submit", "copy", "--name", &code, "--payload", &code, "--wait"])?;
    inside.set_nonblocking(true)?;
    ensure!(!mark.exists() && inside.accept().is_err(), "a payload was taken for an order");
    let (port, key) = (closed.cluster.http_port(1), &closed.proof[1]);
    let ways = ["", "/../../../..", "/%2e%2e/%2e%2e/%2e%2e", "/pages/../../../.."];
    let asks = ways.map(|way| format!("https://127.0.0.1:{port}{way}{key}"));
    let answers = closed.curl(&[&bearer], &asks)?;
    ensure!(answers.iter().all(|it| !it.body.contains("PRIVATE KEY")), "the key is served");
    Ok(())
}

/// A client that reuses the id of a deleted task cannot read that task's data.
fn heir(closed: &Closed) -> Result<()> {
    closed.line(&closed.proof, "run --id estate -- echo s3cret")?;
    let bearer = closed.bearer("heir", &["--role", "submit", "--queue", "mail"])?;
    let reader = closed.bearer("notary", &["--role", "read"])?;
    let (_, list) = closed.http(1, &[&reader], "GET /v1/tasks/estate/executions")?;
    let list: serde_json::Value = serde_json::from_str(&list)?;
    let old = format!("executions/{}", list["executions"][0]["id"]);
    closed.line(&closed.proof, "task delete estate")?;
    let submit = r#"POST /v1/tasks {"id":"estate","type":"idle","queue":"mail"}"#;
    ensure!(closed.http(1, &[&bearer], submit)?.0 == 201, "the id is not free");
    let shows = |who: &str, path: &str| {
        closed.http(1, &[who], &format!("GET /v1/{path}")).map(|(_, body)| body.contains("s3cret"))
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
fn handler(closed: &Closed) -> Result<()> {
    let said = closed.done(&closed.proof, &["run", "--", "env"])?;
    ensure!(said.contains("DTASK_TASK_ID") && !said.contains("DTASK_ACCESS"), "{said}");
    let said = closed.refused(&closed.proof, &["work", "--allow-exec"])?;
    ensure!(said.contains("can open this key"), "{said}");
    Ok(())
}

/// A backup contains no usable credential. A stolen key works until it is rotated, and a revoked
/// token stays revoked when an older backup is restored.
fn thief(mut closed: Closed) -> Result<()> {
    let folder = closed.cluster.folder().to_owned();
    let path = |name: &str| folder.join(name).display().to_string();
    let bearer = closed.bearer("planted", &["--role", "admin"])?;
    closed.done(&closed.proof, &["cluster", "backup", &path("all.dtask")])?;
    let backup = String::from_utf8_lossy(&std::fs::read(path("all.dtask"))?).into_owned();
    let token = bearer.rsplit(' ').next().context("a token")?;
    ensure!(backup.contains("planted") && !backup.contains(token), "the backup has the token");
    closed.done(&closed.proof, &["token", "revoke", "planted"])?;

    std::fs::copy(&closed.proof[1], path("ca.key"))?;
    ensure!(dtask().args(["cluster", "key", &path("new.key")]).status()?.success(), "no new key");
    let old = std::fs::read_to_string(path("ca.key"))?;
    let new = std::fs::read_to_string(path("new.key"))?;
    std::fs::write(path("ca.pem"), closed.done(&closed.proof, &["cluster", "ca"])?)?;
    issue(&folder, "thief", NODE, 20 * 365 * DAY)?;
    ensure!(speaks_raft(&closed.cluster, "thief")?, "the key makes no node");
    let shop = path("shop");
    for keys in [format!("{old}{new}"), format!("{new}{old}"), new] {
        std::fs::write(&closed.proof[1], keys)?;
        for id in closed.cluster.ids() {
            closed.cluster.kill(id)?;
            closed.cluster.start(id)?;
        }
        closed.done(&closed.proof, &["token", "refresh", &shop])?;
        closed.done(&shown("--access", shop.as_ref()), &["submit", "copy"])?;
    }
    // Once node 1 is back, it refuses the old key.
    closed.cluster.until("node 1 is back", Duration::from_secs(30), |cluster| {
        Ok(TcpStream::connect(cluster.address(1)).ok())
    })?;
    ensure!(!speaks_raft(&closed.cluster, "thief")?, "the old key still makes a node");

    closed.cluster.until("history has the revoke", Duration::from_secs(30), |_| {
        let told = closed.say(&closed.proof, &["audit", "planted"])?.stdout;
        Ok(String::from_utf8_lossy(&told).contains("revoke").then_some(()))
    })?;
    closed.cluster.kill_all();
    std::fs::remove_dir_all(closed.cluster.data(1))?;
    let (file, data, url) =
        (path("all.dtask"), path("node1"), format!("sqlite:{}", path("history.db")));
    closed
        .done(&closed.proof, &["cluster", "restore", &file, "--data", &data, "--history", &url])?;
    closed.cluster.start(1)?;
    let tokens = closed.done(&closed.proof, &["token", "list"])?;
    ensure!(tokens.contains("shop") && !tokens.contains("planted"), "{tokens}");
    Ok(())
}
