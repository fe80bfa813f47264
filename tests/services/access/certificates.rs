//! Tests of nodes whose certificates come from an organization's own CA, issued with `openssl`
//! (P11.4).

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions};

use super::{SecuredCluster, file_option};

pub(super) const NODE: &str = "node.dtask.internal";
pub(super) const DAY: i64 = 24 * 60 * 60;
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const SETTINGS: &str = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\nrand_serial=yes\n\
    default_md=sha256\nunique_subject=no\ncopy_extensions=copy\npolicy=any\n[any]\ncommonName=supplied\n";

fn openssl(folder: &Path, line: &str) -> Result<()> {
    let output = Command::new("openssl").args(line.split(' ')).current_dir(folder).output()?;
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Issues a certificate from `ca.pem` that expires in `ends` seconds, and returns the options that
/// present it.
pub(super) fn issue(folder: &Path, file: &str, name: &str, ends: i64) -> Result<Vec<String>> {
    std::fs::write(folder.join("settings"), SETTINGS)?;
    std::fs::write(folder.join("index"), "")?;
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs().cast_signed();
    let end = jiff::Timestamp::from_second(now + ends)?.to_string().replace(['-', ':', 'T'], "");
    let ask = format!(
        "req -new {NEW_KEY} -keyout {file}.key -out asked -subj /CN={file} -addext \
         subjectAltName=DNS:{name},IP:127.0.0.1 -addext extendedKeyUsage=serverAuth,clientAuth"
    );
    let sign = format!(
        "ca -batch -notext -config settings -cert ca.pem -keyfile ca.key -in asked -out {file}.pem \
         -startdate 20200101000000Z -enddate {end}"
    );
    openssl(folder, &ask).and_then(|()| openssl(folder, &sign))?;
    let own = |option, end| file_option(option, &folder.join(format!("{file}.{end}")));
    let authority = file_option("--node-ca", &folder.join("ca.pem"));
    Ok([own("--node-cert", "pem"), own("--node-key", "key"), authority].concat())
}

/// Whether a client with this certificate may call the Raft service.
pub(super) fn can_call_raft(cluster: &Cluster, file: &str) -> Result<bool> {
    let port = cluster.grpc_port(1);
    let line = format!(
        "-sSik --cert {file}.pem --key {file}.key --resolve {NODE}:{port}:127.0.0.1 \
         --noproxy * -X POST -H content-type:application/grpc https://{NODE}:{port}/dtask.v1.PeerService/Vote"
    );
    let output =
        Command::new("curl").args(line.split(' ')).current_dir(cluster.folder()).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.contains("HTTP/2 200") && !text.contains("grpc-status: 16"))
}

#[test]
fn peer_needs_a_certificate_with_the_node_name() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    let folder = &cluster.folder().to_owned();
    openssl(folder, &format!("req -x509 {NEW_KEY} -keyout ca.key -out ca.pem -subj /CN=Acme"))?;
    for (id, ends) in [(1, 90 * DAY), (2, 90 * DAY), (3, 3 * DAY)] {
        cluster.options(id).args = issue(folder, &format!("n{id}"), NODE, ends)?;
    }
    // Node 2's certificate for browsers has expired.
    issue(folder, "page", "dtask.acme.example", -DAY)?;
    for (option, file) in [("--tls-cert", "page.pem"), ("--tls-key", "page.key")] {
        cluster.options(2).args.extend(file_option(option, &folder.join(file)));
    }
    cluster.start_all()?;
    let mut closed = SecuredCluster { node_options: cluster.options(1).args.clone(), cluster };
    let args = closed.token("w1", &["--role", "worker", "--type", "*"])?;
    closed.cluster.start_worker_at(
        "w1",
        1,
        ProcessOptions { args, ..ProcessOptions::default() },
    )?;
    let ci = closed.token("ci", &["--role", "submit", "--type", "exec"])?;
    ensure!(closed.run_ok(&ci, &["run", "--", "echo", "hello"])? == "hello\n", "it runs");

    ensure!(can_call_raft(&closed.cluster, "n2")?, "a node is refused");
    for (file, name, ends) in [
        ("printer", "printer.acme.example", DAY),
        ("wild", "*.dtask.internal", DAY),
        ("former", NODE, -DAY),
    ] {
        let text = closed.refused(&issue(folder, file, name, ends)?, &["token", "list"])?;
        ensure!(text.contains("--node-cert") && text.contains(NODE), "{text}");
        ensure!(!can_call_raft(&closed.cluster, file)?, "{file} is taken for a node");
    }

    let doctor_says = |what: &str| {
        closed.cluster.until(what, Duration::from_secs(30), |_| {
            let text = closed.run_cli(&closed.node_options, &["cluster", "doctor"])?.stdout;
            Ok(String::from_utf8_lossy(&text).contains(what).then_some(()))
        })
    };
    let page_opens = |id| -> Result<bool> {
        let url = format!("https://127.0.0.1:{}/healthz", closed.cluster.http_port(id));
        let args = ["-sf", "--noproxy", "*", "--cacert", "ca.pem", &url];
        Ok(Command::new("curl").args(args).current_dir(folder).output()?.status.success())
    };
    doctor_says("node 3 reports: the --node-cert certificate expires")?;
    doctor_says("node 2 reports: the --tls-cert certificate expired")?;
    ensure!(page_opens(1)? && !page_opens(2)?, "browsers are shown other certificates");
    issue(folder, "n3", NODE, 90 * DAY)?;
    issue(folder, "page", "dtask.acme.example", 90 * DAY)?;
    doctor_says("the cluster is healthy")?;
    ensure!(page_opens(2)?, "the renewed certificate is not shown");
    Ok(())
}
