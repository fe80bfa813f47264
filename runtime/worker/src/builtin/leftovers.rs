//! Waits for the child processes that a command leaves behind, and stops them after a grace period.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use dtask_client::platform::members::GroupMember;
use dtask_core::spec::text::format_duration_ms;
use dtask_core::worker::HandlerSignal;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};

use super::group::ProcessGroup;
use crate::Grace;

/// The first interval between two checks of the group. It doubles up to [`POLL_MAX`].
const POLL_MIN: Duration = Duration::from_millis(1);
/// The longest interval, and so the longest delay that polling adds to an attempt.
const POLL_MAX: Duration = Duration::from_millis(50);
/// Maximum number of program names in a message.
const NAMES_MAX: usize = 5;

/// The message for an attempt whose output was still held open after its process group had ended.
pub(super) const ESCAPED: &str = "a process left the command's process group (as under `timeout` or \
    `setsid`) and was still running: the worker could neither wait for it nor stop it, and closed its output";

/// Waits until the rest of the group has exited, after its first process has. `signals` are the
/// worker's requests to stop the attempt, and `received` is the last one so far.
///
/// Returns a message for the attempt if child processes were signalled after the command's exit. The
/// caller then reaps the group, which sends SIGKILL to any that remain.
pub(super) async fn wait(
    group: &ProcessGroup,
    grace: Grace,
    signals: &mut UnboundedReceiver<HandlerSignal>,
    received: Option<HandlerSignal>,
) -> Option<String> {
    if received == Some(HandlerSignal::Kill)
        || group.leftovers().is_ok_and(|found| found.is_empty())
    {
        return None;
    }
    if received == Some(HandlerSignal::Term) {
        // The whole group has had SIGTERM, and the worker decides when SIGKILL follows.
        let exited = exits_before_kill(group, signals).await;
        let processes = if exited { None } else { describe(group.leftovers()) };
        return processes.map(|processes| message(&processes, "at the end of --kill-grace", false));
    }
    let requested = tokio::select! {
        biased;
        () = empty(group) => return None,
        // A closed channel means that the worker is gone.
        signal = signals.recv() => Some(signal.unwrap_or(HandlerSignal::Kill)),
        () = sleep(grace.child) => None,
    };
    let processes = describe(group.leftovers())?;
    group.signal(requested.unwrap_or(HandlerSignal::Term));
    let exited = requested != Some(HandlerSignal::Kill)
        && timeout(grace.kill, exits_before_kill(group, signals)).await.unwrap_or(false);
    let when = if requested.is_some() {
        "when the attempt was stopped".to_owned()
    } else {
        let millis = u64::try_from(grace.child.as_millis()).unwrap_or(u64::MAX);
        format!("{} after the command exited (--child-grace)", format_duration_ms(millis))
    };
    Some(message(&processes, &when, exited))
}

/// Whether the group becomes empty before the worker asks for SIGKILL.
async fn exits_before_kill(
    group: &ProcessGroup,
    signals: &mut UnboundedReceiver<HandlerSignal>,
) -> bool {
    let kill = async { while signals.recv().await == Some(HandlerSignal::Term) {} };
    tokio::select! {
        biased;
        () = empty(group) => true,
        () = kill => false,
    }
}

/// Resolves when no process of the group is running. A failed search is repeated.
async fn empty(group: &ProcessGroup) {
    let mut interval = POLL_MIN;
    let mut known: Option<GroupMember> = None;
    loop {
        // Checking one known process is much cheaper than searching all of them.
        if !known.as_ref().is_some_and(|member| member.seems_running(group.id())) {
            known = match group.leftovers() {
                Ok(found) if found.is_empty() => return,
                Ok(mut found) => found.pop(),
                Err(_) => None,
            };
        }
        sleep(interval).await;
        interval = (interval * 2).min(POLL_MAX);
    }
}

/// Counts and names the processes, or returns `None` if there are none.
fn describe(found: io::Result<Vec<GroupMember>>) -> Option<String> {
    let found = match found {
        Ok(found) => found,
        Err(error) => return Some(format!("any child processes (cannot list them: {error})")),
    };
    let names: BTreeSet<&str> = found.iter().map(|member| member.name.as_str()).collect();
    let more = if names.len() > NAMES_MAX { ", …" } else { "" };
    let names: Vec<_> =
        names.iter().take(NAMES_MAX).map(|name| name.escape_debug().to_string()).collect();
    let names = names.join(", ");
    match found.len() {
        0 => None,
        1 => Some(format!("1 child process ({names})")),
        count => Some(format!("{count} child processes ({names}{more})")),
    }
}

fn message(processes: &str, when: &str, exited_on_term: bool) -> String {
    let signal = if exited_on_term { "SIGTERM" } else { "SIGKILL" };
    format!("killed {processes} with {signal}: still running {when}, so output may be incomplete")
}
