//! `dtask dev --clock`: each line on stdin advances the manual clock, and gets a reply on stdout.

use std::time::Duration;

use dtask_client::net::ClientConfig;
use dtask_core::spec::FieldError;
use dtask_core::spec::text::{parse_duration_ms, parse_time};
use dtask_core::time::Timestamp;
use dtask_proto::v1::ListWorkersRequest;
use dtask_proto::v1::worker_admin_service_client::WorkerAdminServiceClient;
use tokio::sync::mpsc;

use super::print_line;
use super::welcome::{RETRY, TIMEOUT};
use crate::serve::expiry::Expiry;
use crate::serve::manual_clock::ManualClock;

/// Waits until `count` workers have connected. Until then, the clock would pass their tasks.
pub(super) async fn wait_for_workers(server: &str, count: u32) {
    let connected = async || {
        let channel = ClientConfig::default().connect(server).await.ok()?;
        let list = WorkerAdminServiceClient::new(channel)
            .list_workers(ListWorkersRequest {})
            .await
            .ok()?;
        Some(list.into_inner().workers.iter().filter(|worker| worker.connected).count())
    };
    let all = async {
        while count > 0 && connected().await < Some(count as usize) {
            tokio::time::sleep(RETRY).await;
        }
    };
    if tokio::time::timeout(TIMEOUT, all).await.is_err() {
        tracing::warn!(
            "the workers have not connected, and the clock does not wait for their tasks"
        );
    }
}

/// Runs clock commands until stdin closes, which means that the parent test is over.
pub(super) async fn run_commands(clock: &ManualClock, expiry: &mut Expiry) {
    let (read, mut lines) = mpsc::channel(1);
    // The read cannot be interrupted, so it needs a thread that the runtime does not wait for.
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| read.blocking_send(line))
    });
    expiry.step(clock.now()).await;
    while let Some(line) = lines.recv().await {
        match parse_target(line.trim(), clock.now()) {
            Ok(time) if clock.advance_to(time).await.is_err() => return,
            Ok(_) => {
                expiry.step(clock.now()).await;
                print_line(&format!("clock {}", clock.now()));
            }
            Err(wrong) => print_line(&format!("clock error: {}; {}", wrong.detail, wrong.hint)),
        }
    }
}

/// Parses an absolute time, or a duration from `now`.
fn parse_target(line: &str, now: Timestamp) -> Result<Timestamp, FieldError> {
    if line.contains(':') {
        return parse_time("clock", line, None);
    }
    Ok(now + Duration::from_millis(parse_duration_ms("clock", line)?))
}
