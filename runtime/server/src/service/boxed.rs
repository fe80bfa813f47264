//! The calls for a door in another crate. The body of an `async fn` is compiled in each crate that awaits
//! it: behind a box it is compiled here, once for both doors. One that is not listed works all the same.

use std::ops::Deref;
use std::sync::Arc;

use dtask_client::api::Fault;
use dtask_proto::v1::*;
use futures_util::future::BoxFuture;

use super::{Call, Calls};

/// [`Calls`], with the same methods.
#[derive(Clone)]
pub struct Boxed(pub Arc<Calls>);

impl Deref for Boxed {
    type Target = Calls;

    fn deref(&self) -> &Calls {
        &self.0
    }
}

macro_rules! boxed {
    ($($name:ident($($given:ident: $kind:ty),*) -> $answer:ty;)*) => {
        impl Boxed {$(
            #[inline(never)]
            pub fn $name(&self $(, $given: $kind)*) -> BoxFuture<'_, Result<$answer, Fault>> {
                Box::pin(self.0.$name($($given),*))
            }
        )*}
    };
}

boxed! {
    remove_node(call: Call, request: RemoveNodeRequest) -> Cluster;
    set_seats(call: Call, request: SetSeatsRequest) -> Cluster;
    settings() -> Settings;
    update_settings(call: Call, request: UpdateSettingsRequest) -> Settings;
    transfer_leader(call: Call, request: TransferLeaderRequest) -> Cluster;
    queues(request: ListQueuesRequest) -> ListQueuesResponse;
    pause_queue(call: Call, request: PauseQueueRequest) -> Queue;
    resume_queue(call: Call, request: ResumeQueueRequest) -> Queue;
    limit_queue(call: Call, request: LimitQueueRequest) -> Queue;
    pause_cluster(call: Call, request: PauseClusterRequest) -> Cluster;
    resume_cluster(call: Call, request: ResumeClusterRequest) -> Cluster;
    workers(call: Call) -> ListWorkersResponse;
    drain_worker(call: Call, request: DrainWorkerRequest) -> ListWorkersResponse;
    acts(request: ListAuditRequest) -> ListAuditResponse;
    count_fires(request: CountFiresRequest) -> CountFiresResponse;
    errors(request: ListErrorsRequest) -> ListErrorsResponse;
    fires(request: ListFiresRequest) -> ListFiresResponse;
    latest_runs(request: LatestRunsRequest) -> LatestRunsResponse;
    bad_runs(request: ListBadRunsRequest) -> ListBadRunsResponse;
    stats(request: GetStatsRequest) -> GetStatsResponse;
    troubles(call: Call) -> ListTroublesResponse;
    tasks(request: ListTasksRequest) -> ListTasksResponse;
    task(request: GetTaskRequest) -> Task;
    task_status(request: GetTaskRequest) -> GetStatusResponse;
    execution(request: GetExecutionRequest) -> Execution;
    wait_task(call: Call, request: WaitTaskRequest) -> WaitTaskResponse;
    cluster() -> Cluster;
    runs(request: ListRunsRequest) -> ListRunsResponse;
    executions(request: ListExecutionsRequest) -> ListExecutionsResponse;
    cancel_task(call: Call, request: CancelTaskRequest) -> Task;
    trigger_task(call: Call, request: TriggerTaskRequest) -> Task;
    retry_task(call: Call, request: RetryTaskRequest) -> Task;
    delete_task(call: Call, request: DeleteTaskRequest) -> Task;
    backfill_task(call: Call, request: BackfillTaskRequest) -> Task;
    update_task(call: Call, request: UpdateTaskRequest) -> Task;
    pause_task(call: Call, request: PauseTaskRequest) -> Task;
    resume_task(call: Call, request: ResumeTaskRequest) -> Task;
    act_on_tasks(call: Call, request: ActOnTasksRequest) -> ActOnTasksResponse;
    graph(request: GetGraphRequest) -> Graph;
    submit_task(call: Call, request: SubmitTaskRequest) -> SubmitTaskResponse;
    submit_tasks(call: Call, request: SubmitTasksRequest) -> SubmitTasksResponse;
}

#[cfg(not(madsim))]
boxed! {
    create_token(call: Call, request: CreateTokenRequest) -> CreateTokenResponse;
    tokens() -> ListTokensResponse;
    revoke_token(call: Call, request: RevokeTokenRequest) -> AccessToken;
}
