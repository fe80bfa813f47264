//! Tests of authentication and authorization on a secured cluster of real processes. A client needs
//! the cluster key or an access token, and gets only the token's role and scope.

mod certificates;
mod denials;
mod namespaces;
mod queue_work;
mod quotas;
mod rotation;
mod routes;
mod socket;
mod threats;
mod users;

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dtask_tests::browser::Browser;
use dtask_tests::cluster::{Cluster, ProcessOptions, dtask};

/// A cluster of 3 nodes with authentication and TLS.
struct SecuredCluster {
    cluster: Cluster,
    /// The options with which a process authenticates as a node.
    node_options: Vec<String>,
}

impl SecuredCluster {
    fn start() -> Result<Self> {
        let mut cluster = Cluster::new(3)?;
        let key = cluster.folder().join("cluster.key");
        ensure!(dtask().args(["cluster", "key"]).arg(&key).status()?.success(), "it makes a key");
        for id in cluster.ids() {
            cluster.options(id).args = file_option("--cluster-key", &key);
        }
        cluster.start_all()?;
        let secured = Self { cluster, node_options: file_option("--cluster-key", &key) };
        // The CLI waits for a leader by itself.
        secured.run_ok(&secured.with_key(), &["queue", "pause", "nothing"])?;
        Ok(secured)
    }

    fn with_key(&self) -> Vec<String> {
        self.node_options.clone()
    }

    /// Creates an access token, and returns the options that present it.
    fn token(&self, name: &str, words: &[&str]) -> Result<Vec<String>> {
        let file = self.cluster.folder().join(name);
        let out = file.display().to_string();
        let all = [&["token", "create", name, "--out", &out], words].concat();
        self.run_ok(&self.with_key(), &all)?;
        Ok(file_option("--access", &file))
    }

    fn run_cli(&self, credentials: &[String], words: &[&str]) -> Result<Output> {
        let servers = self.cluster.servers();
        Ok(dtask().args(["--server", &servers]).args(credentials).args(words).output()?)
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn run_ok(&self, credentials: &[String], words: &[&str]) -> Result<String> {
        let output = self.run_cli(credentials, words)?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{credentials:?} {words:?} ended with {}: {text}",
            output.status
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs a command that must fail, and returns its standard error.
    fn refused(&self, credentials: &[String], words: &[&str]) -> Result<String> {
        let output = self.run_cli(credentials, words)?;
        ensure!(!output.status.success(), "{credentials:?} may do {words:?}");
        Ok(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Waits until the output of `worker list` satisfies `is_right`.
    fn workers(&self, is_right: impl Fn(&str) -> bool) -> Result<()> {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let list = self.run_ok(&self.with_key(), &["worker", "list"])?;
            if is_right(&list) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the workers are still:\n{list}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn file_option(option: &str, file: &Path) -> Vec<String> {
    vec![option.to_owned(), file.display().to_string()]
}

#[test]
fn secured_cluster_requires_credentials() -> Result<()> {
    let secured = SecuredCluster::start()?;
    for (name, story) in [
        ("nobody comes in with nothing", unauthenticated as fn(&SecuredCluster) -> Result<()>),
        ("a token is worth its role", roles),
        ("a token reaches no further than it says", scopes),
        ("the page asks for a token", page),
    ] {
        story(&secured).with_context(|| format!("{name}\n{}", secured.cluster.logs()))?;
    }
    worker(secured)
}

fn unauthenticated(secured: &SecuredCluster) -> Result<()> {
    let text = secured.refused(&[], &["task", "list"])?;
    ensure!(text.contains("--access"), "the error has a hint: {text}");
    // Every method and spelling of a path requires authentication.
    let browser = Browser::start("Europe/Paris")?;
    browser.open(&format!("https://127.0.0.1:{}/", secured.cluster.http_port(1)))?;
    for (method, path) in [
        ("GET", "/v1/tasks"),
        ("HEAD", "/v1/tasks"),
        ("POST", "/v1/tasks/cancel"),
        ("POST", "/v1/tasks/c%61ncel"),
        ("POST", "/v1/tasks/anything"),
        ("DELETE", "/v1/tokens/ci"),
        ("GET", "/metrics"),
    ] {
        let ask = format!("return fetch('{path}', {{method: '{method}'}}).then((it) => it.status)");
        ensure!(browser.run(&ask)? == 401, "{method} {path} lets anybody in");
    }
    // The key of another cluster is refused.
    let other = secured.cluster.folder().join("other.key");
    ensure!(dtask().args(["cluster", "key"]).arg(&other).status()?.success(), "it makes a key");
    let text = secured.refused(&file_option("--cluster-key", &other), &["task", "list"])?;
    ensure!(text.contains("another cluster"), "{text}");
    // A node that was secured refuses to start without its key.
    let place = secured.cluster.folder().join("elsewhere");
    std::fs::create_dir(&place)?;
    std::fs::write(place.join("closed"), "")?;
    let mut open = dtask();
    open.args(["serve", "--id", "1", "--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let output = open.args(["--peer", "1=127.0.0.1:1"]).arg("--data").arg(&place).output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(2) && text.contains("--cluster-key"), "{text}");
    Ok(())
}

fn roles(secured: &SecuredCluster) -> Result<()> {
    let read = ["task", "list"];
    let submit = ["submit", "effect", "--in", "1h"];
    let operate = ["queue", "pause", "mail"];
    let admin = ["token", "list"];
    let all: [&[&str]; 4] = [&read, &submit, &operate, &admin];
    for (allowed, role) in ["worker", "read", "submit", "operate", "admin"].into_iter().enumerate()
    {
        let credentials = secured.token(role, &["--role", role])?;
        for (place, words) in all.iter().enumerate() {
            if place < allowed {
                secured.run_ok(&credentials, words)?;
            } else {
                let text = secured.refused(&credentials, words)?;
                ensure!(text.contains(&format!("has the {role} role")), "{text}");
            }
        }
    }
    let again =
        secured.refused(&secured.with_key(), &["token", "create", "read", "--role", "admin"])?;
    ensure!(again.contains("already exists"), "a name is one token's: {again}");
    // Every node refuses a revoked token.
    let credentials = file_option("--access", &secured.cluster.folder().join("read"));
    secured.run_ok(&secured.with_key(), &["token", "revoke", "read"])?;
    for id in secured.cluster.ids() {
        let server = secured.cluster.client_address(id);
        // A follower may be a heartbeat behind.
        let deadline = Instant::now() + Duration::from_secs(2);
        while dtask()
            .args(["--server", &server])
            .args(&credentials)
            .args(read)
            .output()?
            .status
            .success()
        {
            ensure!(Instant::now() < deadline, "node {id} still lets it in");
        }
    }
    Ok(())
}

/// A token's scope is checked against the task as it is when the request takes effect. The audit
/// log records each principal.
fn scopes(secured: &SecuredCluster) -> Result<()> {
    let key = secured.with_key();
    let submit = |id| ["submit", "effect", "--in", "1h", "--id", id];
    // The node that is called checks the request. The leader checks the task that it affects.
    let is_out_of_scope = |text: &str| text.contains("token mailer is limited to");
    let mail = secured.token(
        "mailer",
        &["--role", "submit", "--queue", "mail", "--type", "effect", "--type", "resize"],
    )?;
    let mut letter = submit("letter").to_vec();
    letter.splice(2..4, ["--every", "1h", "--queue", "mail"]);
    secured.run_ok(&mail, &letter)?;
    secured.run_ok(&mail, &["task", "get", "letter"])?;
    secured.run_ok(&key, &submit("foreign"))?;
    for words in [
        &submit("stray")[..],
        &["submit", "--id", "command", "--queue", "mail", "--", "true"],
        &["task", "get", "foreign"],
        &["task", "cancel", "foreign"],
        &["task", "logs", "foreign"],
        &["task", "list"],
        &["troubles"],
    ] {
        let text = secured.refused(&mail, words)?;
        ensure!(is_out_of_scope(&text), "{words:?}: {text}");
    }
    let list = secured.run_ok(&mail, &["task", "list", "--type", "effect"])?;
    ensure!(list.contains("letter") && !list.contains("foreign"), "{list}");
    secured.run_ok(&key, &["task", "update", "letter", "--queue", "default"])?;
    let text = secured.refused(&mail, &["task", "delete", "letter"])?;
    ensure!(is_out_of_scope(&text), "it has left the queue: {text}");
    let reported = secured.run_ok(&key, &["audit", "letter"])?;
    let acts: Vec<Vec<&str>> =
        reported.lines().skip(1).map(|line| line.split_whitespace().rev().collect()).collect();
    ensure!(acts.len() == 2, "{reported}");
    ensure!(acts[0].contains(&"key") && acts[0].contains(&"update"), "{reported}");
    ensure!(acts[1].contains(&"mailer") && acts[1].contains(&"submit"), "{reported}");
    Ok(())
}

fn page(secured: &SecuredCluster) -> Result<()> {
    let credentials = secured.token("office", &["--role", "read"])?;
    let file = std::fs::read_to_string(&credentials[1])?;
    let browser = Browser::start("Europe/Paris")?;
    browser.open(&format!("https://127.0.0.1:{}/", secured.cluster.http_port(2)))?;
    browser.until("the log-in", "return !!document.querySelector('.login input')")?;
    browser.run("document.querySelector('.login input').focus()")?;
    browser.press("dtask_wrong\u{e007}")?;
    browser.until("a refusal", "return !!document.querySelector('.login [role=alert]')")?;
    let token = file.split('"').find(|word| word.starts_with("dtask_")).context("a token")?;
    browser.run(
        "const field = document.querySelector('.login input'); field.value = ''; field.focus()",
    )?;
    browser.press(&format!("{token}\u{e007}"))?;
    browser.until("the page", "return document.body.textContent.includes('3 of 3 nodes')")?;
    ensure!(browser.text("return document.cookie")?.is_empty(), "a script can read the token");
    secured.line(&secured.with_key(), "--namespace shop submit effect --id far --in 1h")?;
    browser
        .open(&format!("https://127.0.0.1:{}/tasks/shop%2Ffar", secured.cluster.http_port(2)))?;
    browser.until("a team's task", "return document.body.textContent.includes('shop/default')")?;
    let audit = format!("https://127.0.0.1:{}/audit?target=office", secured.cluster.http_port(2));
    browser.open(&audit)?;
    let entry = r"/cluster key\s+create token\s+office/.test(document.body.innerText)";
    browser.until("the token's creation in the audit log", &format!("return {entry}"))?;
    Ok(())
}

/// A worker serves only what its token allows, and is disconnected when the token is revoked, even
/// after a node has failed.
fn worker(mut secured: SecuredCluster) -> Result<()> {
    let narrow = secured.token("narrow", &["--role", "worker", "--type", "resize"])?;
    let wide = ["--role", "worker", "--type", "effect", "--type", "exec", "--queue", "default"];
    let wide = secured.token("wide", &wide)?;
    let place =
        |words: &[String]| ProcessOptions { args: words.to_vec(), ..ProcessOptions::default() };
    secured.cluster.start_worker_at("narrow", 1, place(&narrow))?;
    secured.cluster.start_worker_at("wide", 1, place(&wide))?;
    secured.workers(|list| list.contains("wide") && list.contains("default"))?;
    secured.cluster.until("the narrow one is refused", Duration::from_secs(20), |cluster| {
        Ok(cluster.logs().contains("access token does not allow task type").then_some(()))
    })?;
    let credentials = secured.token("ci", &["--role", "submit", "--type", "exec"])?;
    // Root refreshes files in workers' directories, where a symbolic link could point to any file.
    let link = format!("{}.link", credentials[1]);
    std::os::unix::fs::symlink(&credentials[1], &link)?;
    ensure!(
        secured
            .refused(&secured.with_key(), &["token", "refresh", &link])?
            .contains("not a symbolic link")
    );
    std::fs::set_permissions(&credentials[1], std::fs::Permissions::from_mode(0o640))?;
    secured.run_ok(&secured.with_key(), &["token", "refresh", &credentials[1]])?;
    ensure!(
        std::fs::metadata(&credentials[1])?.permissions().mode() & 0o777 == 0o640,
        "its group is out"
    );
    let hello = ["run", "--", "echo", "hello"];
    ensure!(secured.run_ok(&credentials, &hello)? == "hello\n", "it runs");
    secured.cluster.kill(1)?;
    ensure!(secured.run_ok(&credentials, &hello)? == "hello\n", "it runs with two nodes");
    secured.run_ok(&secured.with_key(), &["token", "revoke", "wide"])?;
    secured.workers(|list| !list.contains("connected"))
}
