//! Tests of the connection limiter without sockets.

use dtask_core::pass::Pass;

use super::*;
use crate::edge::quota::Weight;

fn holder(name: &str, role: Role) -> Caller {
    let (door, (kinds, queues, made_at, until)) =
        (Authenticator::unauthenticated(), Default::default());
    let pass = Pass { hash: [1; 32], role, kinds, queues, inside: false, made_at, until };
    door.learn([(name.into(), pass)].into());
    Caller::Holder(door.holder(&[1; 32]).expect("the token was just added"))
}

fn context(guest: &Guest, caller: &Caller) -> RequestContext {
    RequestContext { quota: guest.tab(caller), ..RequestContext::new(caller.clone()) }
}

#[test]
fn token_over_quota_loses_only_its_own_largest_connections() {
    let room = Room::new(CONNECTIONS_MIN, Authenticator::unauthenticated());
    let [thief, other] = ["thief", "other"].map(|name| holder(name, Role::Read));
    let hold = |tenths: usize, caller| {
        let guest = room.enter().1;
        (Weight::on(guest.tab(caller).as_ref(), TOKEN_HELD_BYTES_MAX / 10 * tenths), guest)
    };
    let held = [hold(1, &thief), hold(6, &thief), hold(5, &thief), hold(9, &other)];
    // The second pass finds the same connection already being evicted.
    for _ in 0..2 {
        room.shed();
        let leave = held.each_ref().map(|(_, guest)| guest.leaves.load(Ordering::Relaxed));
        assert_eq!(leave, [false, true, false, false]);
    }
}

#[test]
fn token_streams_are_limited_until_one_ends() {
    let room = Room::new(CONNECTIONS_MIN, Authenticator::unauthenticated());
    let [thief, other] = ["thief", "other"].map(|name| holder(name, Role::Read));
    let guest = room.enter().1;
    let follow = |caller| Call::new(guest.clone(), Kind::Stream, context(&guest, caller));
    let mut streams: Vec<_> = std::iter::from_fn(|| follow(&thief).ok()).take(99).collect();
    assert_eq!(streams.len(), room.callers_max() / 2);
    assert!(follow(&other).is_ok());
    streams.pop();
    assert!(follow(&thief).is_ok());
}

#[test]
fn one_token_cannot_starve_others_or_an_administrator() {
    let room = Room::new(CONNECTIONS_MIN, Authenticator::unauthenticated());
    let [thief, other] = ["thief", "other"].map(|name| holder(name, Role::Worker));
    let admin = holder("ops", Role::Admin);
    let weigh = |bytes, caller| room.weigh(bytes, &context(&room.enter().1, caller));
    assert_eq!(weigh(SHARE_BYTES_MAX, &thief), Ok(()));
    assert_eq!(weigh(1, &thief), Err(Crowded::Share));
    assert_eq!(weigh(SHARE_BYTES_MAX, &other), Ok(()));
    assert_eq!(weigh(100, &admin), Ok(()));
    let held = (0..CONNECTIONS_MIN).filter(|_| room.enter().1.work(false, &thief).is_ok());
    assert_eq!(held.count(), CONNECTIONS_MIN - CONNECTIONS_RESERVED);
    assert_eq!(room.enter().1.work(true, &admin), Ok(()));
}

#[tokio::test]
async fn waiting_accept_evicts_a_connection_that_becomes_idle() {
    let room = Room::new(1, Authenticator::unauthenticated());
    let (number, guest) = room.enter();
    guest.work(false, &Caller::Anybody).expect("peers and workers are never too many");
    let next = room.make_room();
    tokio::pin!(next);
    for leaves in [false, true] {
        tokio::select! {
            biased;
            () = &mut next => panic!("the only connection slot is in use"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(guest.leaves.load(Ordering::Relaxed), leaves);
        if !leaves {
            guest.rest(false);
        }
    }
    room.leave(number);
    next.await;
}
