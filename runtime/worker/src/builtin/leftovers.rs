//! Waits for the child processes that a command leaves behind, and stops them after a grace period.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use dtask_client::platform::members::{self, Member};
use dtask_core::spec::text::format_duration_ms;
use dtask_core::worker::HandlerSignal;
use rustix::process::Pid;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::process_session::ProcessSession;
use crate::Grace;

/// The first interval between two checks of the session. It doubles up to [`POLL_MAX`].
const POLL_MIN: Duration = Duration::from_millis(1);
/// The longest interval, and so the longest delay that polling adds to an attempt.
const POLL_MAX: Duration = Duration::from_millis(50);
/// Maximum number of program names in a message.
const NAMES_MAX: usize = 5;

/// The message for an attempt whose output was still held open after its session had ended.
pub(super) const ESCAPED: &str = "a daemon (as under `setsid`) kept the command's output open, and \
    the worker has closed it; redirect the daemon's output";

/// Waits until the rest of the session has exited or has had SIGKILL, after its first process has
/// exited. `signals` are the worker's requests to stop the attempt, and `received` is the last one
/// so far. `blocked` is as in [`child_grace`].
///
/// Returns an error for the attempt if the command exited by itself and its children were killed.
pub(super) async fn wait(
    session: &ProcessSession,
    grace: Grace,
    blocked: &watch::Sender<u8>,
    signals: &mut UnboundedReceiver<HandlerSignal>,
    received: Option<HandlerSignal>,
) -> Option<String> {
    if let Some(received) = received {
        // The whole session has had that signal, and the worker decides when SIGKILL follows.
        if received == HandlerSignal::Term && !exits_before_kill(session, signals).await {
            session.signal(HandlerSignal::Kill);
        }
        return None;
    }
    let requested = tokio::select! {
        biased;
        () = none_left(|| session.leftovers()) => return None,
        // A closed channel means that the worker is gone.
        signal = signals.recv() => Some(signal.unwrap_or(HandlerSignal::Kill)),
        () = child_grace(grace, blocked) => None,
    };
    let processes = describe(session.leftovers())?;
    let mut exited = false;
    if requested != Some(HandlerSignal::Kill) {
        session.signal(HandlerSignal::Term);
        exited = timeout(grace.kill, exits_before_kill(session, signals)).await.unwrap_or(false);
    }
    if !exited {
        session.signal(HandlerSignal::Kill);
    }
    Some(match requested {
        Some(_) => format!("killed {processes} when the attempt was stopped"),
        None => overdue(&processes, grace, "the command exited"),
    })
}

/// Waits for the background work of a step or an iteration whose command has exited. `earlier` has
/// the processes from before that command. Returns an error if some work is left, which the caller
/// must kill.
pub(super) async fn wait_for_body(
    session: Pid,
    earlier: &[Member],
    grace: Grace,
    body: &str,
) -> Option<String> {
    let search = || members::orphans(session, earlier);
    timeout(grace.child, none_left(search)).await.err()?;
    Some(overdue(&describe(search())?, grace, &format!("{body} exited")))
}

/// Resolves when the child grace period has passed. `blocked` counts the pipes that wait for an
/// attached reader. The period is paused while any does, because a child may be unable to write.
async fn child_grace(grace: Grace, blocked: &watch::Sender<u8>) {
    let (mut blocked, mut left) = (blocked.subscribe(), grace.child);
    while blocked.wait_for(|pipes| *pipes == 0).await.is_ok() {
        let began = Instant::now();
        if timeout(left, blocked.changed()).await.is_err() {
            return;
        }
        left = left.saturating_sub(began.elapsed());
    }
}

/// Whether the session becomes empty before the worker asks for SIGKILL.
async fn exits_before_kill(
    session: &ProcessSession,
    signals: &mut UnboundedReceiver<HandlerSignal>,
) -> bool {
    let kill = async { while signals.recv().await == Some(HandlerSignal::Term) {} };
    tokio::select! {
        biased;
        () = none_left(|| session.leftovers()) => true,
        () = kill => false,
    }
}

/// Resolves when `search` finds no process. A failed search is repeated.
async fn none_left(search: impl Fn() -> io::Result<Vec<Member>>) {
    let mut interval = POLL_MIN;
    let mut known: Option<Member> = None;
    loop {
        // Checking one known process is much cheaper than searching all of them.
        if !known.as_ref().is_some_and(Member::seems_running) {
            known = match search() {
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
fn describe(found: io::Result<Vec<Member>>) -> Option<String> {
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

fn overdue(processes: &str, grace: Grace, event: &str) -> String {
    let period = format_duration_ms(u64::try_from(grace.child.as_millis()).unwrap_or(u64::MAX));
    format!(
        "killed {processes} still running {period} after {event} (--child-grace); use `wait` to \
         let background work finish, and `kill` an idle helper or start it with `setsid`"
    )
}
