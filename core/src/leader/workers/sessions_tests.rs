//! Tests of opening, closing and refusing worker sessions.

use super::*;

fn hello(instance: u64) -> Hello {
    Hello {
        name: "w".into(),
        instance: InstanceId(instance),
        slots: 1,
        kinds: Vec::new(),
        queues: Vec::new(),
        labels: Vec::new(),
        tokens: Vec::new(),
        draining: false,
        lease: limits::LEASE_TTL,
        durable: false,
        app: "".into(),
        urls: None,
    }
}

#[test]
fn reconnecting_worker_is_admitted_at_the_session_limit() {
    let (now, mut out) = (Instant::from_micros(0), Outbox::new());
    let mut sessions = Sessions::default();
    let full = limits::WORKERS_MAX as u64;
    for worker in 0..full {
        assert!(sessions.hello(now, SessionId(worker), hello(worker), &mut out));
    }
    assert!(!sessions.hello(now, SessionId(full), hello(full), &mut out), "one too many");
    let text: Vec<Effect> = out.drain().collect();
    assert_eq!(
        text,
        [Effect::CloseSession { session: SessionId(full) }],
        "the refusal is not permanent"
    );
    let odd = Hello { name: "a\0b".into(), ..hello(7) };
    assert!(!sessions.hello(now, SessionId(full), odd, &mut out));
    out.drain();
    // The leader has not yet noticed that worker 7's old session has ended.
    assert!(sessions.hello(now, SessionId(full + 1), hello(7), &mut out));
    let text: Vec<Effect> = out.drain().collect();
    assert_eq!(text, [Effect::CloseSession { session: SessionId(7) }]);
    assert_eq!(sessions.iter().count(), limits::WORKERS_MAX);
}

#[test]
fn worker_without_a_connection_is_shown_until_its_attempts_have_ended() {
    let (now, mut out) = (Instant::from_micros(0), Outbox::new());
    let later = now + Duration::from_secs(7);
    let mut sessions = Sessions::default();
    let shown = |sessions: &Sessions| {
        let views = sessions.views(later).into_iter();
        views.map(|it| (it.connected, it.running, it.silent_ms)).collect::<Vec<_>>()
    };
    sessions.hello(now, SessionId(1), hello(7), &mut out);
    sessions.loads.entry(InstanceId(7)).or_default().running += 1;
    sessions.disconnect(SessionId(1));
    assert_eq!(shown(&sessions), [(false, 1, 7_000)]);
    sessions.hello(later, SessionId(2), hello(7), &mut out);
    assert_eq!(shown(&sessions), [(true, 1, 0)]);
    sessions.disconnect(SessionId(2));
    sessions.closed(InstanceId(7), Token(1));
    assert!(shown(&sessions).is_empty());
}

#[test]
fn nothing_is_sent_to_a_worker_before_its_welcome() {
    let (id, mut out) = (SessionId(1), Outbox::new());
    let frame = LeaderFrame::Follow { token: Token(1), offset: 0, attached: false };
    let mut sessions = Sessions::default();
    sessions.hello(Instant::from_micros(0), id, hello(7), &mut out);
    sessions.send(id, frame.clone());
    sessions.session_mut(id).expect("the session was opened").active = true;
    sessions.send(id, frame.clone());
    sessions.flush(&mut out);
    assert_eq!(out.drain().collect::<Vec<_>>(), [Effect::ToWorker { session: id, frame }]);
}

#[test]
fn neighbouring_tokens_are_acknowledged_as_ranges() {
    let tokens = [5, 1, 2, 3, 9, 8].map(Token).to_vec();
    let expected = [(Token(1), Token(3)), (Token(5), Token(5)), (Token(8), Token(9))].to_vec();
    assert_eq!(ranges(tokens), expected);
}

#[test]
fn planner_tracks_load_silence_and_disconnects() {
    let (now, id) = (Instant::from_micros(0), SessionId(1));
    let state = crate::state::State::new(crate::id::IndexKey::default());
    let (mut sessions, mut planner) =
        (Sessions::default(), crate::leader::dispatch::Planner::default());
    let mut has_room = |now, sessions: &mut Sessions| {
        planner.refresh(now, state.at(), &state, sessions);
        planner.take_unwanted("default", "exec").is_some()
    };
    sessions.hello(
        now,
        id,
        Hello { kinds: ["exec".into()].into(), ..hello(7) },
        &mut Outbox::new(),
    );
    assert!(!has_room(now, &mut sessions));
    sessions.session_mut(id).expect("the session exists").active = true;
    assert!(has_room(now, &mut sessions));
    assert!(has_room(now, &mut sessions), "an unreserved slot is free again");
    sessions.reserve(InstanceId(7), 1);
    assert!(!has_room(now, &mut sessions));
    sessions.release(InstanceId(7), 1);
    assert!(has_room(now, &mut sessions));
    let mut is_full = |now, sessions: &mut Sessions| {
        planner.refresh(now, state.at(), &state, sessions);
        planner.is_full()
    };
    let later = now + SILENCE_MAX;
    assert!(!is_full(now, &mut sessions) && is_full(later, &mut sessions));
    sessions.session_mut(id).expect("it is still there").last_seen = later;
    assert!(!is_full(later, &mut sessions));
    sessions.disconnect(id);
    assert!(is_full(later, &mut sessions));
}

#[test]
fn draining_worker_gets_nothing_from_a_new_leader() {
    let (now, id, mut sessions) = (Instant::from_micros(0), SessionId(1), Sessions::default());
    sessions.hello(now, id, Hello { draining: true, ..hello(7) }, &mut Outbox::new());
    sessions.session_mut(id).expect("the session exists").active = true;
    assert_eq!(sessions.session(id).map(|session| sessions.free_slots(now, session)), Some(0));
}

#[test]
fn invalid_hello_is_refused_with_a_reason() {
    let heavy = alloc::vec!["k".repeat(100).into(); 700];
    for (kinds, why) in [(alloc::vec!["a\nb".into()], "control character"), (heavy, "70000 bytes")]
    {
        let (mut sessions, mut out) = (Sessions::default(), Outbox::new());
        let odd = Hello { kinds, ..hello(1) };
        assert!(!sessions.hello(Instant::from_micros(0), SessionId(1), odd, &mut out));
        let text: Vec<Effect> = out.drain().collect();
        let Effect::ToWorker { frame: LeaderFrame::Refused { reason }, .. } = &text[0] else {
            panic!("{text:?}")
        };
        assert!(reason.contains(why), "{reason}");
    }
}
