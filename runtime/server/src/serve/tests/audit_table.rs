//! Tests of the table `dtask_audit`, which users query with SQL.

use dtask_proto::v1;

use super::nodes::{TestCluster, submit, task};

#[tokio::test]
async fn each_task_of_a_bulk_action_has_a_row() {
    let cluster = TestCluster::start(1, None);
    let mut client = cluster.tasks(cluster.leader().await).await;
    cluster.until("level 4", async || (cluster.view(0).await.level >= 4).then_some(())).await;
    for id in ["a", "b"] {
        submit(&mut client, task(id, "noop")).await;
    }
    let pause =
        v1::ActOnTasksRequest { act: v1::Act::Pause.into(), all: true, ..Default::default() };
    client.act_on_tasks(pause).await.expect("both are waiting");
    // Listing the audit log waits for the database.
    assert_eq!(super::http::call(&cluster, 0, "GET /v1/audit", "", "").await.status, 200);
    let pauses = |table| {
        cluster.change_history(&format!("UPDATE {table} SET act = act WHERE act = 'pause'"))
    };
    cluster.until("the rows", async || (pauses("dtask_bulk_tasks") == 2).then_some(())).await;
    assert_eq!(pauses("dtask_audit"), 2);
    cluster.stop_all().await;
}
