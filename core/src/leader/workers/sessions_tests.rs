//! Sessions come, go and are refused.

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
    }
}

#[test]
fn worker_that_comes_back_takes_its_own_place_when_all_are_taken() {
    let (now, mut out) = (Instant::from_micros(0), Outbox::new());
    let mut sessions = Sessions::default();
    let full = limits::WORKERS_MAX as u64;
    for worker in 0..full {
        assert!(sessions.hello(now, SessionId(worker), hello(worker), &mut out));
    }
    assert!(!sessions.hello(now, SessionId(full), hello(full), &mut out), "one too many");
    let said: Vec<Effect> = out.drain().collect();
    assert_eq!(said, [Effect::CloseSession { session: SessionId(full) }], "but not for good");
    let odd = Hello { name: "a\0b".into(), ..hello(7) };
    assert!(!sessions.hello(now, SessionId(full), odd, &mut out));
    out.drain();
    // The old session of worker 7 has not been seen to end.
    assert!(sessions.hello(now, SessionId(full + 1), hello(7), &mut out));
    let said: Vec<Effect> = out.drain().collect();
    assert_eq!(said, [Effect::CloseSession { session: SessionId(7) }]);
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
    sessions.gone(SessionId(1));
    assert_eq!(shown(&sessions), [(false, 1, 7_000)]);
    sessions.hello(later, SessionId(2), hello(7), &mut out);
    assert_eq!(shown(&sessions), [(true, 1, 0)]);
    sessions.gone(SessionId(2));
    sessions.closed(InstanceId(7), Token(1));
    assert!(shown(&sessions).is_empty());
}

#[test]
fn neighbouring_tokens_are_acknowledged_as_ranges() {
    let tokens = [5, 1, 2, 3, 9, 8].map(Token).to_vec();
    let expected = [(Token(1), Token(3)), (Token(5), Token(5)), (Token(8), Token(9))].to_vec();
    assert_eq!(ranges(tokens), expected);
}

#[test]
fn the_floor_follows_loads_silence_and_ends_from_plan_to_plan() {
    let (now, id) = (Instant::from_micros(0), SessionId(1));
    let (mut sessions, mut floor) =
        (Sessions::default(), crate::leader::dispatch::Floor::default());
    let mut has_room = |now, sessions: &mut Sessions| {
        floor.renew(now, sessions);
        floor.take_unwanted("default", "exec").is_some()
    };
    sessions.hello(
        now,
        id,
        Hello { kinds: ["exec".into()].into(), ..hello(7) },
        &mut Outbox::new(),
    );
    assert!(!has_room(now, &mut sessions));
    sessions.session_mut(id).expect("it has come").active = true;
    assert!(has_room(now, &mut sessions));
    assert!(has_room(now, &mut sessions), "what was taken and not promised is back");
    sessions.promise(InstanceId(7), 1);
    assert!(!has_room(now, &mut sessions));
    sessions.unpromise(InstanceId(7), 1);
    assert!(has_room(now, &mut sessions));
    let mut is_full = |now, sessions: &mut Sessions| {
        floor.renew(now, sessions);
        floor.is_full()
    };
    let later = now + SILENCE_MAX;
    assert!(!is_full(now, &mut sessions) && is_full(later, &mut sessions));
    sessions.session_mut(id).expect("it is still there").heard = later;
    assert!(!is_full(later, &mut sessions));
    sessions.gone(id);
    assert!(is_full(later, &mut sessions));
}

#[test]
fn a_new_leader_gives_nothing_to_a_worker_that_drains_already() {
    let (now, id, mut sessions) = (Instant::from_micros(0), SessionId(1), Sessions::default());
    sessions.hello(now, id, Hello { draining: true, ..hello(7) }, &mut Outbox::new());
    sessions.session_mut(id).expect("it has come").active = true;
    assert_eq!(sessions.session(id).map(|session| sessions.free(now, session)), Some(0));
}

#[test]
fn worker_with_odd_or_too_many_names_is_told_why_it_is_refused() {
    let heavy = alloc::vec!["k".repeat(100).into(); 700];
    for (kinds, why) in [(alloc::vec!["a\nb".into()], "control character"), (heavy, "70000 bytes")]
    {
        let (mut sessions, mut out) = (Sessions::default(), Outbox::new());
        let odd = Hello { kinds, ..hello(1) };
        assert!(!sessions.hello(Instant::from_micros(0), SessionId(1), odd, &mut out));
        let said: Vec<Effect> = out.drain().collect();
        let Effect::ToWorker { frame: LeaderFrame::Refused { reason }, .. } = &said[0] else {
            panic!("{said:?}")
        };
        assert!(reason.contains(why), "{reason}");
    }
}
