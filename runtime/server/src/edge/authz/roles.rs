//! The permission that each RPC requires. A new RPC does not compile until it is listed here.

use dtask_core::grant::Role;
use dtask_proto::Rpc;

/// What a caller needs in order to make a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// The cluster key or a node certificate.
    Node,
    /// This role, or one that includes it.
    Role(Role),
    /// Like `Role`, and the token must not be limited to queues or types, because the request reads
    /// or affects the whole cluster.
    Unscoped(Role),
}

pub(crate) const fn required_permission(rpc: Rpc) -> Permission {
    match rpc {
        Rpc::AppendEntries | Rpc::Vote | Rpc::InstallSnapshot | Rpc::Join => Permission::Node,
        Rpc::Session => Permission::Role(Role::Worker),
        Rpc::GetTask | Rpc::GetGraph
        | Rpc::GetStatus
        | Rpc::GetDeletedTask
        | Rpc::ListTasks
        | Rpc::WaitTask
        | Rpc::ListRuns
        | Rpc::ExplainTask
        | Rpc::ListExecutions
        | Rpc::GetExecution
        | Rpc::StreamLogs
        | Rpc::ExplainCron
        | Rpc::ListQueues
        | Rpc::ListWorkers
        | Rpc::GetCluster => Permission::Role(Role::Read),
        Rpc::WatchEvents
        | Rpc::ListTroubles
        | Rpc::ListFires
        | Rpc::CountFires
        | Rpc::LatestRuns
        | Rpc::ListBadRuns
        | Rpc::ListErrors
        | Rpc::GetSettings
        | Rpc::ListAudit
        | Rpc::GetStats => Permission::Unscoped(Role::Read),
        Rpc::SubmitTask
        | Rpc::SubmitTasks
        | Rpc::SubmitStream
        | Rpc::UpdateTask
        | Rpc::PauseTask
        | Rpc::ResumeTask
        | Rpc::CancelTask
        | Rpc::TriggerTask
        | Rpc::RetryTask
        | Rpc::BackfillTask
        | Rpc::DeleteTask
        // An attached reader can stall a command's output, so `Read` is not enough.
        | Rpc::AttachLogs => Permission::Role(Role::Submit),
        // The token's scope is checked when the pause or limit is applied.
        Rpc::PauseQueue | Rpc::ResumeQueue | Rpc::LimitQueue => Permission::Role(Role::Operate),
        // It finds its tasks through a list, and each task is checked separately.
        Rpc::ActOnTasks => Permission::Role(Role::Operate),
        Rpc::DrainWorker
        | Rpc::PauseCluster
        | Rpc::ResumeCluster
        | Rpc::TransferLeader => Permission::Unscoped(Role::Operate),
        Rpc::Backup
        | Rpc::RemoveNode
        | Rpc::SetSeats
        | Rpc::UpdateSettings
        | Rpc::CreateToken
        | Rpc::ListTokens
        | Rpc::RevokeToken => Permission::Unscoped(Role::Admin),
    }
}
