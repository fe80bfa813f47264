//! Default notifications reach a webhook from a real cluster, for a failed task and a lost node.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions};
use dtask_tests::process::run_cli;
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(40);
const WARNING: &str = "no connected worker handles type http in queue notify";

#[test]
fn defaults_report_a_failed_task_and_a_lost_leader() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let hook = format!("http://{}/ops", listener.local_addr()?);
    let (sender, bodies) = mpsc::channel::<Result<Value>>();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let _ = sender.send(receive(stream));
        }
    });
    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    cluster.until("level 2", PATIENCE, |cluster| {
        let views = cluster.views().unwrap_or_default();
        Ok(views.iter().any(|view| view["level"] == 2).then_some(()))
    })?;
    let (leader, follower) = (cluster.leader()?, cluster.follower()?);
    let server = cluster.address(follower);
    let run = |line: &str, rest: &[&str]| {
        run_cli(&server, &[&line.split(' ').collect::<Vec<_>>(), rest].concat())
    };

    // On a busy machine, other faults can really last for the second that this test allows.
    let next = || loop {
        let body = bodies.recv_timeout(PATIENCE)??;
        if body["fault"].is_null() || body["fault"] == "unreachable" && body["node"] == leader {
            return anyhow::Ok(body);
        }
    };

    let set = "cluster settings --ui-url https://ui.example --node-fault-after 1s --notify";
    let (status, said) = run(set, &[&format!("failure,node={hook}")])?;
    ensure!(status == 0 && said.contains(WARNING), "{said}");
    let (_, said) = run("submit --id quiet --max-retries 0 --notify none -- false", &[])?;
    ensure!(!said.contains(WARNING), "{said}");
    let script = "echo '<!channel> out of cheese'; exit 3";
    let (_, said) = run("submit --id loud --max-retries 0 -- sh -c", &[script])?;
    ensure!(said.contains(WARNING), "{said}");

    let place =
        ProcessOptions { args: vec!["--allow-http".into(), hook], ..ProcessOptions::default() };
    cluster.start_worker_at("w", 1, place)?;
    let body = next()?;
    let link = "https://ui.example/tasks/loud/runs/1";
    ensure!(body["event"] == "failure" && body["task"] == "loud" && body["link"] == link, "{body}");
    ensure!(body["log"] == "<!channel> out of cheese", "{body}");
    let text = body["text"].as_str().unwrap_or_default();
    ensure!(text.contains(link) && text.contains("&lt;!channel&gt; out of cheese"), "{text}");
    let (_, said) = run("cluster settings", &[])?;
    ensure!(said.contains("https://ui.example") && !said.contains(WARNING), "{said}");

    // Delivery is at least once, so the leader must not die before it has committed the result.
    cluster.until("the notification task ends", PATIENCE, |cluster| {
        Ok((cluster.http(leader, "/v1/cluster")?["live_tasks"] == 0).then_some(()))
    })?;
    cluster.kill(leader)?;
    let body = next()?;
    ensure!(body["event"] == "node_fault", "{body}");
    cluster.start(leader)?;
    let body = next()?;
    ensure!(body["event"] == "node_recovered", "{body}");
    Ok(())
}

/// Answers one request and returns its JSON body.
fn receive(stream: TcpStream) -> Result<Value> {
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    for line in reader.by_ref().lines() {
        let line = line?.to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    reader.get_mut().write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")?;
    Ok(serde_json::from_slice(&body)?)
}
