//! Converts wait reasons to and from API messages.

use dtask_core::state::view::{WaitCode, WaitView};
use dtask_core::time::Timestamp;
use dtask_proto::v1;

pub fn wait_code_name(code: WaitCode) -> &'static str {
    dtask_proto::json::names::name::<v1::WaitCode>(wait_code(code).into()).unwrap_or_default()
}

const fn wait_code(code: WaitCode) -> v1::WaitCode {
    match code {
        WaitCode::NotDue => v1::WaitCode::NotDue,
        WaitCode::Backoff => v1::WaitCode::Backoff,
        WaitCode::NoWorkerForType => v1::WaitCode::NoWorkerForType,
        WaitCode::NoWorkerForLabels => v1::WaitCode::NoWorkerForLabels,
        WaitCode::Dependency => v1::WaitCode::Dependency,
        WaitCode::NoFreeSlot => v1::WaitCode::NoFreeSlot,
        WaitCode::PausedTask => v1::WaitCode::PausedTask,
        WaitCode::PausedQueue => v1::WaitCode::PausedQueue,
        WaitCode::PausedCluster => v1::WaitCode::PausedCluster,
        WaitCode::QueueLimit => v1::WaitCode::QueueLimit,
        WaitCode::PreviousRun => v1::WaitCode::PreviousRun,
        WaitCode::RateLimit => v1::WaitCode::RateLimit,
        WaitCode::KeyLimit => v1::WaitCode::KeyLimit,
        WaitCode::NoLeader => v1::WaitCode::NoLeader,
        WaitCode::Sleep => v1::WaitCode::Sleep,
        WaitCode::Event => v1::WaitCode::Event,
        WaitCode::Diverged => v1::WaitCode::Diverged,
        WaitCode::Children => v1::WaitCode::Children,
        WaitCode::Compensating => v1::WaitCode::Compensating,
        WaitCode::UnknownCalendar => v1::WaitCode::UnknownCalendar,
    }
}

pub(super) fn wait(view: WaitView) -> v1::Wait {
    v1::Wait {
        code: wait_code(view.code).into(),
        message: view.message,
        since: view.since.as_micros(),
        until: view.until.map(Timestamp::as_micros),
        position: view.position.map(u64::from),
    }
}

/// Reads back the leader's reason for a ready task, if it is one that only the leader can know.
pub fn leaders_wait(wait: v1::Wait) -> Option<WaitView> {
    let of_workers = [WaitCode::NoWorkerForType, WaitCode::NoWorkerForLabels, WaitCode::NoFreeSlot];
    let code = of_workers.into_iter().find(|code| wait_code(*code) == wait.code())?;
    let since = Timestamp::from_micros(wait.since);
    Some(WaitView { code, message: wait.message, since, until: None, position: None })
}
