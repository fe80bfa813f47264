//! A secret's value stays on the worker: real processes use it, print it, and store nothing of it.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions};
use dtask_tests::process::run_cli;

const FROM_FILE: &str = "file-value-4f9a1c";
const FROM_ENVIRONMENT: &str = "environment-value-77be02";
const WEBHOOK_PATH: &str = "/services/webhook-value-c31d58";
/// An ordinary variable, which shows that the search finds what is stored.
const PUBLIC: &str = "public-value-9e2b40";

/// Fails after it has leaked both secrets through every channel.
const SCRIPT: &str = r#"
    echo "$A $B $PUBLIC"; echo "$A $B" >&2
    echo "{\"note\":\"$A\",\"save\":\"$B\"}" >> "$DTASK_TASK_REPORT"
    echo "{\"$A\":1}" >> "$DTASK_TASK_REPORT"
    printf '%s %s' "$A" "$B" > "$OUT"; exit 1"#;

#[test]
fn values_reach_handlers_but_not_the_log_history_or_backup() -> Result<()> {
    let outside = tempfile::tempdir()?;
    let webhook = TcpListener::bind("127.0.0.1:0")?;
    let origin = format!("http://{}", webhook.local_addr()?);
    fs::write(outside.path().join("db"), format!("{FROM_FILE}\n"))?;
    fs::write(outside.path().join("ops"), format!("{origin}{WEBHOOK_PATH}\n"))?;
    let requests = serve_once(webhook);

    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    let directory = outside.path().display().to_string();
    let words =
        ["--allow-secret", "db,ops,B", "--secrets-dir", &directory, "--allow-http", &origin];
    let place = ProcessOptions {
        args: words.map(str::to_owned).into(),
        environment: vec![("B".into(), FROM_ENVIRONMENT.into())],
        ..ProcessOptions::default()
    };
    cluster.start_worker_at("w", 2, place)?;
    let servers = cluster.servers();
    let run = |line: &str, rest: &[&str]| {
        run_cli(&servers, &[&line.split(' ').collect::<Vec<_>>(), rest].concat())
    };
    cluster.until("the newest level", Duration::from_secs(20), |cluster| {
        Ok(cluster.http(1, "/v1/cluster").ok().filter(|view| view["level"] == dtask_tests::LEVEL))
    })?;

    let submit = "submit --id leak --wait --max-retries 1 --backoff-base 10ms --secret-env A=db \
        --secret-env B --notify secret:ops --env";
    let (public, out) = (format!("PUBLIC={PUBLIC}"), format!("OUT={directory}/received"));
    let (status, said) = run(submit, &[&public, "--env", &out, "--", "sh", "-c", SCRIPT])?;
    // The second attempt does not continue from a changed checkpoint.
    ensure!(status == 1 && said.contains("OUTPUT_MASKED: the checkpoint"), "{said}");
    let received = fs::read_to_string(outside.path().join("received"))?;
    ensure!(received == format!("{FROM_FILE} {FROM_ENVIRONMENT}"), "{received}");
    let (_, log) = run("task logs leak --all-attempts", &[])?;
    ensure!(log.contains(&format!("*** *** {PUBLIC}")), "{log}");
    let request = requests.recv_timeout(Duration::from_secs(20))?;
    ensure!(request.starts_with(&format!("POST {WEBHOOK_PATH} ")), "{request}");

    let (status, said) = run("submit --wait --max-retries 0 --secret-env A=nope -- true", &[])?;
    ensure!(status == 1 && said.contains("SECRET_NOT_ALLOWED: secret \"nope\""), "{said}");
    let (status, said) = run("submit --wait --env A=secret:db -- true", &[])?;
    ensure!(status == 2 && said.contains("env.A of task"), "not refused: {said}");

    let backup = cluster.folder().join("backup").display().to_string();
    let (status, said) = run("cluster backup", &[&backup])?;
    ensure!(status == 0, "{said}");
    cluster.stop()?;
    ensure!(!containing(&cluster.data(1), PUBLIC)?.is_empty(), "the search finds nothing");
    for value in [FROM_FILE, FROM_ENVIRONMENT, WEBHOOK_PATH] {
        let files = containing(cluster.folder(), value)?;
        ensure!(files.is_empty(), "{value} is in {files:?}");
    }
    Ok(())
}

/// Answers one request with its own first line, as an error page might, and reports that line.
fn serve_once(listener: TcpListener) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || -> Result<()> {
        let mut stream = BufReader::new(listener.accept()?.0);
        let mut line = String::new();
        stream.read_line(&mut line)?;
        let length = line.len();
        write!(stream.get_mut(), "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{line}")?;
        std::io::copy(&mut stream, &mut std::io::sink())?;
        Ok(sender.send(line)?)
    });
    receiver
}

/// The files below `directory` that contain `text`.
fn containing(directory: &Path, text: &str) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(containing(&path, text)?);
        } else if path.is_file() && String::from_utf8_lossy(&fs::read(&path)?).contains(text) {
            found.push(path.display().to_string());
        }
    }
    Ok(found)
}
