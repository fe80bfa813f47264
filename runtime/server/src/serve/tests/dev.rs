//! Tests of `dtask dev` from start to stop, including a restart in the same directory.

use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use tokio::sync::oneshot;

use crate::dev;
use crate::dev::DevConfig;
use crate::serve::ServeError;

/// The first of 3 free ports. They lie below those that the system gives to outgoing connections.
fn address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let start = 10_000 + (std::process::id() % 90) as u16 * 100;
    let mut blocks = std::iter::repeat_with(|| start + NEXT.fetch_add(3, Ordering::Relaxed));
    let first = blocks.find(|first| (*first..first + 3).all(is_free)).expect("it is endless");
    format!("127.0.0.1:{first}")
}

fn config(dir: &Path, nodes: u32) -> DevConfig {
    DevConfig {
        nodes,
        workers: 1,
        dir: dir.to_owned(),
        keep_log_bytes: 0,
        grpc: address(),
        http: address(),
        http_names: Vec::new(),
        fresh: false,
        clock: None,
        allow_http: Vec::new(),
        secrets: dtask_worker::Secrets::default(),
        grace: dtask_worker::Grace::default(),
        insecure: false,
        allowed_users: Vec::new(),
        program: "dtask".to_owned(),
        // A test binary cannot act as the watchdog.
        watchdog: None,
    }
}

/// Runs `dtask dev` until the welcome task has succeeded.
async fn once(config: DevConfig) -> Result<v1::TaskStatus, ServeError> {
    let server = config.grpc.clone();
    let (stop, stopping) = oneshot::channel::<()>();
    let life = dev::run(config, async {
        let _or_dropped = stopping.await;
    });
    let look = async move {
        loop {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let Ok(channel) = ClientConfig::default().connect(&server).await else { continue };
            let request = v1::GetTaskRequest { id: "welcome".to_owned(), stale: false };
            if let Ok(task) = TaskServiceClient::new(channel).get_task(request).await {
                let status = task.into_inner().status();
                if status == v1::TaskStatus::Succeeded {
                    drop(stop);
                    return status;
                }
            }
        }
    };
    let both = async { tokio::join!(life, look) };
    let (ended, status) = tokio::time::timeout(Duration::from_secs(60), both).await.expect("soon");
    ended.map(|()| status)
}

#[tokio::test]
async fn welcome_task_runs_and_a_restart_remembers_it() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let dir = folder.path().join("data");
    for _ in 0..2 {
        let status = once(config(&dir, 1)).await.expect("it starts and ends well");
        assert_eq!(status, v1::TaskStatus::Succeeded);
    }
    let error = once_refused(config(&dir, 3)).await;
    assert!(error.contains("--nodes 1"), "{error}");
}

async fn once_refused(config: DevConfig) -> String {
    dev::run(config, std::future::pending()).await.expect_err("another number of nodes").to_string()
}

#[tokio::test]
async fn welcome_task_runs_on_three_nodes() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let status = once(config(&folder.path().join("data"), 3)).await.expect("it starts and ends");
    assert_eq!(status, v1::TaskStatus::Succeeded);
}
