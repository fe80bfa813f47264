//! Lists the cluster's schedules, for the commands that examine all of them.

use dtask_core::client::ResendPolicy;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::Failure;

/// Lists the schedules that have not ended, without payloads. An empty `owner` selects all.
pub(crate) async fn schedules_of(client: &Client, owner: &str) -> Result<Vec<v1::Task>, Failure> {
    let mut list = v1::ListTasksRequest {
        owner: owner.to_owned(),
        recurring: true,
        page_size: Some(1_000),
        view: v1::View::Brief.into(),
        ..v1::ListTasksRequest::default()
    };
    let mut tasks = Vec::new();
    loop {
        let send = async |mut to: dtask_client::Services| to.tasks.list_tasks(list.clone()).await;
        let page = client.call(ResendPolicy::Read, send).await?;
        tasks.extend(page.tasks);
        if page.next_page_token.is_empty() {
            return Ok(tasks);
        }
        list.page_token = page.next_page_token;
    }
}
