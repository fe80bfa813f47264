//! Tests of access through the admin socket (P11.7).

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::dtask;

use super::Closed;

/// Runs a command, and checks its exit status and that its output contains `word`.
fn ends(command: &mut Command, code: i32, word: &str) -> Result<()> {
    let output = command.output()?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    let status = output.status;
    ensure!(status.code() == Some(code) && said.contains(word), "{command:?}, {status}: {said}");
    Ok(())
}

#[test]
fn admin_socket_admits_only_the_nodes_user() -> Result<()> {
    let mut closed = Closed::start()?;
    // A killed node leaves a stale socket. Its directory's path is too long for a socket address.
    closed.cluster.kill(3)?;
    let deep = closed.cluster.folder().join("d".repeat(150));
    fs::rename(closed.cluster.data(3), &deep)?;
    ends(dtask().args(["token", "list", "--socket"]).arg(&deep), 5, "refused")?;
    closed.cluster.place(3).data = Some(deep);
    closed.cluster.start(3)?;
    closed.cluster.until("node 3 is back", Duration::from_secs(30), |cluster| {
        Ok(TcpStream::connect(cluster.address(3)).ok())
    })?;
    for id in closed.cluster.ids() {
        let create = ["token", "create", &format!("t{id}"), "--role", "admin"];
        ends(dtask().args(create).env("DTASK_SOCKET", closed.cluster.data(id)), 0, "dtask_")?;
    }

    let (socket, servers) = (closed.cluster.data(1).join("admin.sock"), closed.cluster.servers());
    let list = || {
        let mut list = dtask();
        list.args(["token", "list"]).env("DTASK_SOCKET", &socket);
        list
    };
    ends(list().env("DTASK_SERVER", &servers), 2, "another cluster")?;
    ends(list().args(["--server", &servers]), 4, "--access")?;
    ends(list().env("DTASK_SERVER", "127.0.0.1:1").arg("--socket").arg(&socket), 0, "t3")?;

    let worker = closed.token("w", &["--role", "worker"])?;
    for (name, place, word) in [
        ("DTASK_DATA", closed.cluster.data(3), "admin.sock:"),
        ("DTASK_CLUSTER_KEY", closed.proof[1].clone().into(), "cluster.key:"),
    ] {
        ends(dtask().args(["work", "--allow-exec"]).args(&worker).env(name, place), 2, word)?;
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
            closed.cluster.log_of(1).contains("another user"),
            "the user was refused for another reason"
        );
    }
    Ok(())
}
