//! Tests of access through the admin socket (P11.7).

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::dtask;

use super::SecuredCluster;

/// Runs a command, and checks its exit status and that its output contains `word`.
pub(super) fn expect_exit(command: &mut Command, code: i32, word: &str) -> Result<()> {
    let output = command.output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let status = output.status;
    ensure!(status.code() == Some(code) && text.contains(word), "{command:?}, {status}: {text}");
    Ok(())
}

#[test]
fn admin_socket_admits_only_the_nodes_user() -> Result<()> {
    let mut secured = SecuredCluster::start()?;
    // A killed node leaves a stale socket. Its directory's path is too long for a socket address.
    secured.cluster.kill(3)?;
    let deep = secured.cluster.folder().join("d".repeat(150));
    fs::rename(secured.cluster.data(3), &deep)?;
    expect_exit(dtask().args(["token", "list", "--socket"]).arg(&deep), 5, "refused")?;
    secured.cluster.options(3).data = Some(deep);
    secured.cluster.start(3)?;
    secured.cluster.until("node 3 is back", Duration::from_secs(30), |cluster| {
        Ok(TcpStream::connect(cluster.address(3)).ok())
    })?;
    for id in secured.cluster.ids() {
        let create = ["token", "create", &format!("t{id}"), "--role", "admin"];
        expect_exit(
            dtask().args(create).env("DTASK_SOCKET", secured.cluster.data(id)),
            0,
            "dtask_",
        )?;
    }

    let (socket, servers) = (secured.cluster.data(1).join("admin.sock"), secured.cluster.servers());
    let list = || {
        let mut list = dtask();
        list.args(["token", "list"]).env("DTASK_SOCKET", &socket);
        list
    };
    expect_exit(list().env("DTASK_SERVER", &servers), 2, "another cluster")?;
    expect_exit(list().args(["--server", &servers]), 4, "--access")?;
    expect_exit(list().env("DTASK_SERVER", "127.0.0.1:1").arg("--socket").arg(&socket), 0, "t3")?;

    let worker = secured.token("w", &["--role", "worker"])?;
    for (name, place, word) in [
        ("DTASK_DATA", secured.cluster.data(3), "admin.sock:"),
        ("DTASK_CLUSTER_KEY", secured.node_options[1].clone().into(), "cluster.key:"),
    ] {
        expect_exit(
            dtask().args(["work", "--allow-exec"]).args(&worker).env(name, place),
            2,
            word,
        )?;
    }

    ensure!(fs::metadata(&socket)?.permissions().mode() & 0o777 == 0o600, "others may open it");
    if rustix::process::geteuid().is_root() {
        for path in socket.ancestors().take(3) {
            fs::set_permissions(path, Permissions::from_mode(0o777))?;
        }
        for (user, comes_in) in [(0, true), (65_534, false)] {
            let mut curl = Command::new("curl");
            curl.args(["--noproxy", "*", "http://localhost/", "--unix-socket"]).arg(&socket);
            ensure!(curl.uid(user).output()?.status.success() == comes_in, "user {user}");
        }
        ensure!(
            secured.cluster.log_of(1).contains("another user"),
            "the user was refused for another reason"
        );
    }
    Ok(())
}
