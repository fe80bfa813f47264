//! Checks how a leader sends new attempts to their workers: at once or oldest first, within its
//! byte budget for a turn, and only once (S43). A draining worker is kept until it has them (S68).

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::LeaderFrame;
use dtask_core::id::{SessionId, Token};
use dtask_core::spec::StopReason;
use dtask_core::state::State;
use dtask_core::time::Instant;

use super::Turn;
use super::plans::Plans;
use super::sessions::SessionModel;
use crate::check::{Verdict, hold};

/// How long an attempt is followed. A heartbeat can make the leader send it again only after 3 s.
const FOLLOWED: Duration = Duration::from_millis(2_900);

/// The attempts that were recently opened on connected workers.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    recent: BTreeMap<Token, Delivery>,
    newest: Token,
}

#[derive(Clone, Copy, Debug)]
struct Delivery {
    session: SessionId,
    opened_at: Instant,
    /// It was opened in an earlier turn.
    is_postponed: bool,
    is_sent: bool,
}

impl Deliveries {
    pub(super) fn check_turn(
        &mut self,
        state: &State,
        sessions: &SessionModel,
        plans: &Plans,
        turn: &Turn<'_>,
    ) -> Verdict {
        self.follow(state, sessions, turn);
        let frames = turn.effects.iter().filter_map(|effect| match effect {
            Effect::ToWorker { session, frame } => Some((session, frame)),
            _ => None,
        });
        let (mut sizes, mut total, mut prompt, mut latest) = (Vec::new(), 0, 0, Token(0));
        for (session, frame) in frames.clone() {
            let LeaderFrame::Open(attempts) = frame else { continue };
            for (token, size) in attempts.iter().map(|it| (it.token, it.size_bytes())) {
                // An attempt that must be killed is sent at once.
                let open = state.open_attempt(token);
                let is_urgent = open.is_none_or(|it| it.stop == Some(StopReason::Terminated));
                sizes.extend((!is_urgent).then_some(size));
                let known = self.recent.get_mut(&token).filter(|it| it.session == *session);
                let is_postponed = !is_urgent && known.as_ref().is_some_and(|it| it.is_postponed);
                (total, prompt) = (total + size, prompt + if is_postponed { 0 } else { size });
                latest = if is_postponed { latest.max(token) } else { latest };
                let was_sent = known.is_some_and(|it| std::mem::replace(&mut it.is_sent, true));
                hold!("S68", !was_sent, "token {token} is sent again before a heartbeat is due");
            }
        }
        // New and postponed attempts have a budget each, which their last attempt can exceed.
        let budget = turn.delivery_bytes_max;
        sizes.sort_unstable();
        let within: usize = sizes.iter().rev().skip(2).sum();
        hold!("B1", within <= 2 * budget, "one turn sends attempts of {sizes:?} bytes");
        for (token, unsent) in self.recent.iter().filter(|(_, it)| !it.is_sent) {
            let stop = state.open_attempt(*token).and_then(|it| it.stop);
            let is_urgent = stop == Some(StopReason::Terminated);
            let is_connected = sessions.open.contains_key(&unsent.session);
            hold!(
                "S43",
                !(is_urgent && is_connected),
                "token {token} must be killed, and is not sent"
            );
            if sessions.open.get(&unsent.session).is_some_and(|it| !it.is_backlogged) {
                let spent = if unsent.is_postponed { total } else { prompt };
                hold!("S43", spent > budget, "token {token} waits, after only {spent} bytes");
                hold!("S43", latest < *token, "token {latest} is sent before token {token}");
            }
        }
        for (id, _) in frames.filter(|(_, frame)| matches!(frame, LeaderFrame::Renewed { .. })) {
            let Some(worker) = sessions.open.get(id).filter(|it| it.hello.draining) else {
                continue;
            };
            let has_unsent = self.recent.values().any(|it| it.session == *id && !it.is_sent);
            let is_owed = has_unsent || plans.reserved(worker.hello.instance) > 0;
            hold!("S68", !is_owed, "{worker:?} may exit before it has all its attempts");
        }
        Ok(())
    }

    fn follow(&mut self, state: &State, sessions: &SessionModel, turn: &Turn<'_>) {
        let now = turn.now.mono;
        self.recent.retain(|token, it| {
            it.is_postponed = true;
            now.since(it.opened_at) < FOLLOWED
                && (it.is_sent || state.open_attempt(*token).is_some())
        });
        let has_note = |wanted: fn(&LogEvent) -> bool| {
            turn.effects.iter().any(|effect| matches!(effect, Effect::Note(it) if wanted(it)))
        };
        if !has_note(|note| matches!(note, LogEvent::Applied { .. })) {
            return;
        }
        // The workers may already have the attempts of an earlier leader.
        let is_inherited = has_note(|note| matches!(note, LogEvent::Leading { .. }));
        let newest = self.newest;
        for open in state.open_attempts().filter(|it| it.token > newest) {
            self.newest = open.token;
            let worker = sessions.of(open.instance).filter(|(_, it)| it.is_welcomed);
            if let Some((session, _)) = worker.filter(|_| !is_inherited) {
                let new = Delivery { session, opened_at: now, is_postponed: false, is_sent: false };
                self.recent.insert(open.token, new);
            }
        }
    }
}
