//! Tests of connection limits. Clients open many connections and send nothing or partial requests,
//! and a node with few file descriptors must keep serving its log, its worker and other clients.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_tests::cluster::{Cluster, dtask};
use tonic::codegen::tokio_stream;
use tonic::transport::Endpoint;

/// The node's file descriptor limit: half the number of idle connections.
const FILES: usize = 300;
/// The number of idle connections of each kind.
const EACH: usize = 150;
/// A valid start of an HTTP/2 connection: the preface and an empty SETTINGS frame.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Starts a node under `ulimit`, and a worker.
fn start(limit: &str) -> Result<Cluster> {
    let mut cluster = Cluster::new(1)?;
    let place = cluster.options(1);
    place.shell_prelude = Some(format!("ulimit {limit} {FILES}"));
    place.args = vec!["--snapshot-log-bytes-min".to_owned(), (64 << 10).to_string()];
    cluster.start(1)?;
    cluster.leader()?;
    cluster.start_worker("w1", 2)?;
    Ok(cluster)
}

/// Opens connections that never complete a request.
fn crowd(cluster: &Cluster, ports: (u16, u16)) -> Result<Vec<TcpStream>> {
    let (grpc, http) = ports;
    let head = "POST /v1/tasks HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n";
    let half_body = format!("{head}Content-Length: 4000\r\n\r\n{{\"type\":");
    let mut crowd = Vec::new();
    for (port, words) in
        [(grpc, &b""[..]), (grpc, HTTP2), (http, head.as_bytes()), (http, half_body.as_bytes())]
    {
        for _ in 0..EACH {
            let mut stream = TcpStream::connect(("127.0.0.1", port))?;
            stream.write_all(words)?;
            crowd.push(stream);
        }
        check_serving(cluster)?;
    }
    Ok(crowd)
}

/// Checks that a submit is accepted and that the worker runs a task.
fn check_serving(cluster: &Cluster) -> Result<()> {
    let server = cluster.address(1);
    let payload = cluster.folder().join("payload");
    std::fs::write(&payload, "x".repeat(40 << 10))?;
    for words in [
        &["submit", "large", "--payload", &format!("@{}", payload.display())][..],
        &["run", "--", "true"],
    ] {
        let output = dtask().args(["--server", &server]).args(words).output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{words:?}: {text}\n{}", cluster.logs());
    }
    Ok(())
}

/// The number of connections that the node has closed.
fn count_closed(crowd: &mut [TcpStream]) -> Result<usize> {
    let mut count = 0;
    for stream in crowd {
        stream.set_nonblocking(true)?;
        let mut buffer = [0; 1_024];
        count += usize::from(loop {
            match stream.read(&mut buffer) {
                Ok(0) => break true,
                Ok(_) => {}
                Err(error) => break error.kind() != ErrorKind::WouldBlock,
            }
        });
    }
    Ok(count)
}

/// Waits for a snapshot, which needs new file descriptors.
fn takes_a_snapshot(cluster: &Cluster) -> Result<()> {
    cluster.until("a snapshot is in place", Duration::from_secs(30), |cluster| {
        check_serving(cluster)?;
        let mut names = std::fs::read_dir(cluster.data(1))?.flatten().map(|file| file.file_name());
        Ok(names.any(|name| name.to_string_lossy().ends_with(".bin")).then_some(()))
    })
}

#[test]
fn idle_connections_do_not_starve_other_clients() -> Result<()> {
    for limit in ["-Sn", "-n"] {
        let mut cluster = start(limit)?;
        let ports = (cluster.grpc_port(1), cluster.http_port(1));
        let mut crowd = crowd(&cluster, ports)?;
        takes_a_snapshot(&cluster)?;
        let gone = count_closed(&mut crowd)?;
        println!("ulimit {limit} {FILES}: {gone} of {} were sent away", crowd.len());
        ensure!(cluster.is_up(1), "{}", cluster.logs());
        let limits = std::fs::read_to_string(format!("/proc/{}/limits", cluster.pid(1)?))?;
        let files = limits.lines().find(|line| line.starts_with("Max open files"));
        let files: Vec<_> = files.context("a limit")?.split_whitespace().skip(3).take(2).collect();
        ensure!(files[0] == files[1], "the soft limit stays below the hard one: {files:?}");
        ensure!(limit == "-Sn" || gone >= crowd.len() - FILES, "{gone} were sent away");
    }
    Ok(())
}

#[test]
fn incomplete_headers_time_out() -> Result<()> {
    let cluster = start("-n")?;
    let halves = [
        (cluster.http_port(1), &b"GET /v1/tasks HTTP/1.1\r\nHost: local"[..]),
        (cluster.grpc_port(1), &HTTP2[..9]),
    ];
    let mut streams = Vec::new();
    for (port, half) in halves {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(2 * dtask_core::limits::HEADERS_TIMEOUT))?;
        stream.write_all(half)?;
        streams.push(stream);
    }
    for mut stream in streams {
        let ended = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        ensure!(matches!(ended, Ok(_) | Err(ErrorKind::ConnectionReset)), "it stays: {ended:?}");
    }
    Ok(())
}

#[test]
fn request_bodies_share_a_memory_limit() -> Result<()> {
    let cluster = start("-n")?;
    let mebibytes = |count: usize| vec![b' '; count << 20];
    let send = |count: usize| -> Result<TcpStream> {
        let mut stream = TcpStream::connect(("127.0.0.1", cluster.http_port(1)))?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        let head = "POST /v1/tasks HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
                    Content-Type: application/json\r\nContent-Length: 16000000\r\n\r\n";
        stream.write_all(head.as_bytes())?;
        // The node does not read a refused request to its end.
        let _ = stream.write_all(&mebibytes(count));
        Ok(stream)
    };
    let held: Vec<_> = (0..4).map(|_| send(15)).collect::<Result<_>>()?;
    // The held requests may be read in any order, so retry until they have all been charged.
    let refusal = cluster.until("one is too much", Duration::from_secs(30), |_| {
        let mut stream = send(15)?;
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        let answer = String::from_utf8_lossy(&answer).to_ascii_lowercase();
        Ok(answer.starts_with("http/1.1 429").then_some(answer))
    })?;
    ensure!(refusal.contains("retry-after: 1"), "{refusal}");
    // Small requests still fit beside the held ones.
    check_serving(&cluster)?;
    drop(held);
    Ok(())
}

#[test]
fn announced_bodies_fill_the_limit_but_not_the_reserve_for_light_clients() -> Result<()> {
    let cluster = start("-n")?;
    let send = |length: usize, body: &str| -> Result<TcpStream> {
        let mut stream = TcpStream::connect(("127.0.0.1", cluster.http_port(1)))?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        let request = format!(
            "POST /v1/tasks HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes())?;
        Ok(stream)
    };
    let length = dtask_core::limits::REQUESTS_BYTES_MAX / 4;
    let flood: Vec<_> = (0..5).map(|_| send(length, "{")).collect::<Result<_>>()?;
    // One of the five is refused although only 5 bytes have arrived. The others fill the limit.
    let mut status = [0; 12];
    cluster.until("one is refused", Duration::from_secs(30), |_| {
        for stream in &flood {
            stream.set_nonblocking(true)?;
            if stream.peek(&mut status).is_ok_and(|count| count == status.len()) {
                return Ok(Some(()));
            }
        }
        Ok(None)
    })?;
    ensure!(&status == b"HTTP/1.1 429", "{}", String::from_utf8_lossy(&status));
    let task = r#"{"type":"light"}"#;
    send(task.len(), task)?.read_exact(&mut status)?;
    ensure!(&status == b"HTTP/1.1 201", "{}", String::from_utf8_lossy(&status));
    check_serving(&cluster)
}

/// Schedules and invalid tasks are validated one batch at a time. A client that never reads must
/// not hold that permit.
#[tokio::test(flavor = "multi_thread")]
async fn client_that_never_reads_blocks_no_submit() -> Result<()> {
    let cluster = start("-n")?;
    let server = cluster.address(1);
    let endpoint = Endpoint::from_shared(format!("http://{server}"))?;
    let mut deaf = TaskServiceClient::new(endpoint.initial_stream_window_size(0).connect().await?);
    let spec = v1::TaskSpec { r#type: "x".into(), cron_expr: "no".into(), ..Default::default() };
    let batch =
        |tasks| v1::SubmitTasksRequest { tasks: vec![spec.clone(); tasks], ..Default::default() };
    let batches = tokio_stream::iter([batch(100), batch(10_000)]);
    let _unread = deaf.submit_stream(batches).await?;
    for _ in 0..3 {
        let output =
            dtask().args(["--server", &server, "submit", "x", "--cron", "@daily"]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
