//! What each call takes. A new one without a line here does not compile.

use dtask_core::pass::Role;
use dtask_proto::Rpc;

/// Who may call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Another node.
    Node,
    /// Whoever has this role, or one that includes it.
    Role(Role),
    /// The same, for all queues and types: what it looks at or stops is not of single tasks.
    Everything(Role),
}

/// The least that a call takes.
pub(crate) const fn needs(rpc: Rpc) -> Needs {
    match rpc {
        Rpc::AppendEntries | Rpc::Vote | Rpc::InstallSnapshot | Rpc::Join => Needs::Node,
        Rpc::Session => Needs::Role(Role::Worker),
        Rpc::GetTask | Rpc::GetGraph
        | Rpc::GetStatus
        | Rpc::ListTasks
        | Rpc::WaitTask
        | Rpc::ListRuns
        | Rpc::ListExecutions
        | Rpc::GetExecution
        | Rpc::StreamLogs
        | Rpc::ExplainCron
        | Rpc::ListQueues
        | Rpc::ListWorkers
        | Rpc::GetCluster => Needs::Role(Role::Read),
        Rpc::WatchEvents
        | Rpc::ListTroubles
        | Rpc::ListFires
        | Rpc::CountFires
        | Rpc::LatestRuns
        | Rpc::ListBadRuns
        | Rpc::ListErrors
        | Rpc::GetSettings
        | Rpc::ListAudit
        | Rpc::GetStats => Needs::Everything(Role::Read),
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
        // A command waits for whoever reads its output so.
        | Rpc::AttachLogs => Needs::Role(Role::Submit),
        // Whether a queue is within reach is judged where it is paused or limited.
        Rpc::PauseQueue | Rpc::ResumeQueue | Rpc::LimitQueue => Needs::Role(Role::Operate),
        // It finds its tasks by a list, and each is judged by itself.
        Rpc::ActOnTasks => Needs::Role(Role::Operate),
        Rpc::DrainWorker
        | Rpc::PauseCluster
        | Rpc::ResumeCluster
        | Rpc::TransferLeader => Needs::Everything(Role::Operate),
        Rpc::Backup
        | Rpc::RemoveNode
        | Rpc::SetSeats
        | Rpc::UpdateSettings
        | Rpc::CreateToken
        | Rpc::ListTokens
        | Rpc::RevokeToken => Needs::Everything(Role::Admin),
    }
}
