//! The archive of a secured cluster with single sign-on sessions and access tokens.
//!
//! A session lasts at most 24 hours, by the clock of the node that handles the login. The logins go
//! to a follower whose clock shows 2099, so the sessions stay valid, while the cluster's own time is
//! in the past, as a restore requires. All keys in the archive are generated for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::clock::Clock;
use super::deployment::Deployment;
use super::fixture::{BACKUP, pack};
use super::level_3::START;
use super::verify::unpack;
use super::{Layout, level_of};
use crate::LEVEL;
use crate::process::{run, run_for_bytes};

const SECURED: &[&str] = &["--cluster-key", "data/cluster.key", "--sso", "data/sso.toml"];
const SSO: &str = r#"
[[workload]]
name = "ci"
issuer = "https://ci.invalid"
audience = "dtask"
jwks_file = "ci.jwks"
rule = [
    { match.sub = "scoped", role = "submit", namespace = "shop", types = ["copy"] },
    { match.sub = ["early", "late", "revoked", "logged-out", "expired"], role = "read" },
]
"#;
/// The sessions that are valid in the archive. Only the log has `late`.
const VALID: [&str; 3] = ["early", "scoped", "late"];
/// The sessions that have ended. `revoked` is still valid in the snapshot and in the backup.
const ENDED: [&str; 3] = ["revoked", "logged-out", "expired"];
/// The earlier and the current secret of a rotated access token.
const TOKENS: [&str; 2] = ["replaced", "rotated"];

/// The path of a committed archive.
pub fn committed(release: &str) -> PathBuf {
    crate::root().join(format!("tests/releases/{release}/sessions.tar.gz"))
}

/// Writes `archive` with `dtask`, the binary of `release`. It needs `openssl` and `curl`.
pub fn generate(release: &str, dtask: &Path, archive: &Path) -> Result<()> {
    let mut site = Deployment::new(Layout::ClusterSqlite)?;
    fs::create_dir(site.path("data"))?;
    fs::write(site.path("data/sso.toml"), SSO)?;
    write_jwts(&site)?;
    site.cli(dtask, "cluster key data/cluster.key")?;
    let follower_clock = Clock::install(&mut site, START)?;
    site.start(3, dtask, SECURED)?;
    let _clock = Clock::install(&mut site, START)?;
    (1..=2).try_for_each(|id| site.start(id, dtask, SECURED))?;
    until_ready(&site, dtask, level_of(release))?;
    site.until("node 1 leads", || admin(&site, dtask, "cluster transfer 1"))?;
    fs::write(site.path("data/ca.pem"), admin(&site, dtask, "cluster ca")?)?;
    admin(&site, dtask, "token create office --role read --out data/replaced.access")?;
    admin(&site, dtask, "token rotate office --overlap 0s --out data/rotated.access")?;
    log_in(&site, dtask, 1, "expired")?;

    follower_clock.set("2099-01-01T00:00:00Z")?;
    for name in ["early", "scoped", "revoked", "logged-out"] {
        log_in(&site, dtask, 3, name)?;
    }
    log_in_to_web_ui(&site)?;
    fs::copy(site.path("data/logged-out.access"), site.path("copy.access"))?;
    site.cli(dtask, "login --logout --out copy.access")?;
    admin(&site, dtask, &format!("cluster backup {BACKUP}"))?;
    log_in(&site, dtask, 3, "late")?;
    admin(&site, dtask, "token revoke --subject ci:revoked")?;
    until_ready(&site, dtask, level_of(release))?;
    // Node 3 stops first, so that its clock never becomes the cluster's.
    site.ids().rev().try_for_each(|id| site.kill(id))?;
    pack(&site.path(""), archive)
}

/// Checks that every upgraded node accepts exactly the valid sessions, with their permissions.
pub fn upgrade(archive: &Path, dtask: &Path) -> Result<()> {
    let mut site = unpack(Layout::ClusterSqlite, archive)?;
    site.ids().try_for_each(|id| site.start(id, dtask, SECURED))?;
    until_ready(&site, dtask, LEVEL)?;
    expect_accepted(&site, dtask, &["early", "scoped", "late", "rotated"])?;
    site.cli(dtask, "--access data/scoped.access submit copy --id order")?;
    admin(&site, dtask, "task get shop/order")?;
    for (name, line) in [("scoped", "submit other"), ("early", "submit copy")] {
        ensure!(!is_allowed(&site, dtask, 1, name, line)?, "{name} was allowed to {line}");
    }
    ensure!(subjects(&site, dtask)? == ["ci:early", "ci:late", "ci:scoped", "office"]);

    // The web UI's session ends with the access token that it began with.
    admin(&site, dtask, "token revoke office")?;
    admin(&site, dtask, "token revoke --subject ci:early")?;
    until_ready(&site, dtask, LEVEL)?;
    ensure!(subjects(&site, dtask)? == ["ci:late", "ci:scoped"]);
    expect_accepted(&site, dtask, &["scoped", "late"])
}

/// Checks that a restore ends all sessions, keeps the access tokens, and allows a new login.
pub fn restore(archive: &Path, dtask: &Path) -> Result<()> {
    let mut site = unpack(Layout::RESTORED, archive)?;
    site.restore(dtask, BACKUP)?;
    site.start(1, dtask, SECURED)?;
    until_ready(&site, dtask, LEVEL)?;
    expect_accepted(&site, dtask, &["rotated"])?;
    fs::remove_file(site.path("data/early.access"))?;
    log_in(&site, dtask, 1, "early")?;
    ensure!(subjects(&site, dtask)? == ["ci:early"]);
    site.cli(dtask, "--access data/early.access task list").map(drop)
}

fn admin(site: &Deployment, dtask: &Path, line: &str) -> Result<String> {
    site.cli(dtask, &format!("--cluster-key data/cluster.key {line}"))
}

/// Waits until all nodes have the same state, at the feature level `level`.
fn until_ready(site: &Deployment, dtask: &Path, level: u32) -> Result<()> {
    site.until("the nodes converge", || {
        // A read through the leader returns only after it has applied all inherited entries.
        admin(site, dtask, "task list")?;
        let view = |id| {
            let line = format!("--socket data/node{id} -o json cluster status");
            Ok(serde_json::from_str(&site.cli(dtask, &line)?)?)
        };
        let views: Vec<Value> = site.ids().map(view).collect::<Result<_>>()?;
        let is_ready = crate::cluster::have_converged(&views) && views[0]["level"] == level;
        ensure!(is_ready, "{}", Value::from(views));
        Ok(())
    })
}

/// The subject of each session, in order.
fn subjects(site: &Deployment, dtask: &Path) -> Result<Vec<String>> {
    let list: Value = serde_json::from_str(&admin(site, dtask, "-o json token sessions")?)?;
    let sessions = list["sessions"].as_array().with_context(|| format!("no sessions: {list}"))?;
    let mut subjects: Vec<String> =
        sessions.iter().filter_map(|it| Some(it["subject"].as_str()?.to_owned())).collect();
    subjects.sort();
    Ok(subjects)
}

/// Checks that each node accepts the access files in `accepted`, and refuses all others.
fn expect_accepted(site: &Deployment, dtask: &Path, accepted: &[&str]) -> Result<()> {
    for name in VALID.iter().chain(&ENDED).chain(&TOKENS) {
        for id in site.ids() {
            let is_accepted = is_allowed(site, dtask, id, name, "task list --type copy")?;
            ensure!(
                is_accepted == accepted.contains(name),
                "node {id} accepts {name}: {is_accepted}"
            );
        }
    }
    Ok(())
}

/// Runs a command at node `id` with the access file `name`. It must succeed or be refused.
fn is_allowed(site: &Deployment, dtask: &Path, id: usize, name: &str, line: &str) -> Result<bool> {
    // Without the file's comment, the command leaves it to the node to refuse an expired session.
    let access = fs::read_to_string(site.path(&format!("data/{name}.access")))?;
    let lines = Vec::from_iter(access.lines().filter(|line| !line.starts_with('#')));
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, lines.join("\n"))?;
    let mut command = site.command(dtask);
    command.args(["--server", site.grpc(id), "--access"]).arg(file.path());
    let output = command.args(line.split(' ')).output()?;
    ensure!(matches!(output.status.code(), Some(0 | 4)), "{name}, {line}: {output:?}");
    Ok(output.status.success())
}

fn log_in(site: &Deployment, dtask: &Path, id: usize, name: &str) -> Result<()> {
    let files = format!("--ca data/ca.pem --jwt-file data/{name}.jwt --out data/{name}.access");
    site.cli(dtask, &format!("login https://{} {files}", site.http(id))).map(drop)
}

/// Logs in with the access token `office`, and saves the cookie.
fn log_in_to_web_ui(site: &Deployment) -> Result<()> {
    let access = fs::read_to_string(site.path("data/rotated.access"))?;
    let secret = access.split('"').find(|it| it.starts_with("dtask_")).context("no token")?;
    let mut curl = site.command(Path::new("curl"));
    // `curl` reads the real clock, by which the node's certificate has expired.
    curl.args(["-fsS", "--noproxy", "*", "--insecure", "-c", "data/cookies.txt"]);
    curl.args(["--oauth2-bearer", secret, "--json", "{}"]);
    curl.arg(format!("https://{}/v1/login", site.http(3)));
    run(curl).map(drop)
}

/// Writes the public key of a new issuer, and a JWT for each session that is valid until 2100.
fn write_jwts(site: &Deployment) -> Result<()> {
    let openssl = |line: &str| {
        let mut command = Command::new("openssl");
        command.args(line.split(' ')).current_dir(site.path(""));
        run_for_bytes(command)
    };
    openssl("genpkey -algorithm ed25519 -out issuer.pem")?;
    let public = openssl("pkey -in issuer.pem -pubout -outform DER")?;
    let public = URL_SAFE_NO_PAD.encode(public.last_chunk::<32>().context("no public key")?);
    let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "ci", "x": public}]});
    fs::write(site.path("data/ci.jwks"), keys.to_string())?;
    for name in VALID.iter().chain(&ENDED) {
        let (header, end) = (json!({"alg": "EdDSA", "kid": "ci"}), 4_102_444_800_u64);
        let claims = json!({"iss": "https://ci.invalid", "aud": "dtask", "sub": name, "exp": end});
        let text = [header, claims].map(|it| URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
        fs::write(site.path("unsigned"), &text)?;
        let signature = openssl("pkeyutl -sign -rawin -inkey issuer.pem -in unsigned")?;
        let jwt = format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature));
        fs::write(site.path(&format!("data/{name}.jwt")), jwt)?;
    }
    Ok(())
}
