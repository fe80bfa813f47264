//! Lists of large tasks: with payloads by default, in pages that every client accepts.

use std::collections::BTreeSet;

use dtask_client::net::Channel;
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;

use super::nodes::{TestCluster, submit, task};

const TASKS: usize = 12;
const PAYLOAD: usize = 900 << 10;

/// Reads all pages of a list with gRPC's default 4 MiB message limit. Returns the ids with their
/// payload sizes, and the number of pages.
async fn pages(
    client: &mut TaskServiceClient<Channel>,
    mut request: v1::ListTasksRequest,
) -> (BTreeSet<(String, usize)>, usize) {
    let (mut found, mut pages) = (BTreeSet::new(), 0);
    loop {
        let page = client.list_tasks(request.clone()).await.expect("a page").into_inner();
        pages += 1;
        found.extend(page.tasks.into_iter().map(|task| (task.id, task.payload.len())));
        if page.next_page_token.is_empty() {
            return (found, pages);
        }
        request.page_token = page.next_page_token;
    }
}

#[tokio::test]
async fn large_tasks_are_listed_briefly_or_in_pages_that_end_early() {
    let mut cluster = TestCluster::start(1, None);
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    for number in 0..TASKS {
        let payload = vec![b'x'; PAYLOAD].into();
        let spec = task(&format!("large-{number:02}"), "nobody runs it");
        submit(&mut client, v1::TaskSpec { payload, ..spec }).await;
    }
    let all = |weight| (0..TASKS).map(|n| (format!("large-{n:02}"), weight)).collect();
    let full = v1::ListTasksRequest::default();
    let brief = v1::ListTasksRequest { view: v1::View::Brief.into(), ..Default::default() };
    assert_eq!(pages(&mut client, brief.clone()).await, (all(0), 1));
    assert_eq!(pages(&mut client, full.clone()).await, (all(PAYLOAD), TASKS / 3));
    let first = client.list_tasks(full.clone()).await.expect("a page").into_inner();
    let rest = v1::ListTasksRequest { page_token: first.next_page_token, ..brief.clone() };
    let (rest, _) = pages(&mut client, rest).await;
    assert_eq!(first.tasks.len() + rest.len(), TASKS, "a page token is valid in every view");

    // Repeat without a usable history database.
    cluster.stop(0).await;
    cluster.corrupt_history();
    cluster.restart(0);
    cluster.leader().await;
    let mut client = cluster.tasks(0).await;
    let page = client.list_tasks(brief.clone()).await.expect("a page");
    assert!(page.get_ref().partial, "the database is spoilt");
    assert_eq!(pages(&mut client, brief.clone()).await, (all(0), 1));
    let (found, pages) = pages(&mut client, full).await;
    assert_eq!(found, all(PAYLOAD));
    assert!(pages >= TASKS / 3, "{pages} pages");
    cluster.stop_all().await;
}
