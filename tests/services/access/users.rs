//! Tests that a node without a cluster key serves only some users of its machine (P11.10).

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::process::binary;

use super::socket::expect_exit;

const OWNER: u32 = 60_001;
const GUEST: u32 = 60_002;
const STRANGER: u32 = 60_003;
const NOBODY: u32 = 65_534;

/// Starts a node with the command `wrapper`, from a copy of the binary that every user can run.
fn start(wrapper: &str, options: &[&str]) -> Result<Cluster> {
    ensure!(rustix::process::geteuid().is_root(), "only root can act as other users");
    let mut cluster = Cluster::new(1)?;
    fs::set_permissions(cluster.folder(), Permissions::from_mode(0o777))?;
    let copy = cluster.folder().join("dtask");
    // With `fs::copy`, another test's fork could keep the file open for writing while it starts.
    expect_exit(Command::new("install").arg(binary("dtask")).arg(&copy), 0, "")?;
    cluster.options(1).shell_prelude = Some(format!("exec {wrapper} {} \"$@\"", copy.display()));
    cluster.options(1).args = options.iter().map(|it| it.to_string()).collect();
    cluster.start_all()?;
    cluster.until("the node is ready", Duration::from_secs(60), |cluster| {
        Ok(curl(cluster, STRANGER, "/readyz").output()?.status.success().then_some(()))
    })?;
    Ok(cluster)
}

fn as_owner() -> String {
    format!("setpriv --reuid {OWNER} --regid {OWNER} --clear-groups")
}

fn curl(cluster: &Cluster, user: u32, path: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--fail-with-body", "--noproxy", "*"]).uid(user);
    curl.arg(format!("http://127.0.0.1:{}{path}", cluster.http_port(1)));
    curl
}

/// Checks that `user` can submit and read over gRPC and HTTP, or else gets the error `refusal`.
fn check(cluster: &Cluster, user: u32, refusal: Option<&str>) -> Result<()> {
    let (grpc_code, http_code, word) = refusal.map_or((0, 0, ""), |word| (4, 22, word));
    let mut cli = Command::new(cluster.folder().join("dtask"));
    cli.args(["--server", &cluster.servers(), "submit", "mail"]).uid(user);
    expect_exit(cli.env_clear().current_dir(cluster.folder()), grpc_code, word)?;
    let task = ["-H", "content-type: application/json", "-d", r#"{"type": "mail"}"#];
    expect_exit(curl(cluster, user, "/v1/tasks").args(task), http_code, word)?;
    for path in ["/v1/tasks", "/metrics"] {
        expect_exit(&mut curl(cluster, user, path), http_code, word)?;
    }
    Ok(())
}

#[test]
fn node_without_a_key_serves_only_its_user_root_and_allowed_users() -> Result<()> {
    let cluster = start(&as_owner(), &["--allow-user", &format!("nobody,{GUEST}")])?;
    check(&cluster, STRANGER, Some(&format!("--allow-user {STRANGER}")))?;
    [OWNER, 0, GUEST, NOBODY].into_iter().try_for_each(|user| check(&cluster, user, None))
}

#[test]
fn insecure_node_serves_every_user() -> Result<()> {
    check(&start(&as_owner(), &["--insecure"])?, STRANGER, None)
}

/// In that namespace, all other users have the id of `nobody`.
#[test]
fn users_outside_the_nodes_user_namespace_are_not_taken_for_nobody() -> Result<()> {
    let cluster = start("unshare --user --map-root-user", &["--allow-user", "nobody"])?;
    check(&cluster, STRANGER, Some("cannot identify this client"))?;
    check(&cluster, 0, None)
}
