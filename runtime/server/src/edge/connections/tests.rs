//! A room by itself, without connections.

use dtask_core::pass::Pass;

use super::*;
use crate::edge::quota::Weight;

fn holder(name: &str, role: Role) -> Caller {
    let (door, (kinds, queues, made_at, until)) = (Door::open(), Default::default());
    let pass = Pass { hash: [1; 32], role, kinds, queues, inside: false, made_at, until };
    door.learn([(name.into(), pass)].into());
    Caller::Holder(door.holder(&[1; 32]).expect("it was just learnt"))
}

fn context(guest: &Guest, caller: &Caller) -> RequestContext {
    RequestContext { quota: guest.tab(caller), ..RequestContext::new(caller.clone()) }
}

#[test]
fn who_holds_more_than_his_share_loses_his_heaviest_connections_and_nobody_else_does() {
    let room = Room::new(CONNECTIONS_MIN, Door::open());
    let [thief, other] = ["thief", "other"].map(|name| holder(name, Role::Read));
    let hold = |tenths: usize, caller| {
        let guest = room.enter().1;
        (Weight::on(guest.tab(caller).as_ref(), TOKEN_HELD_BYTES_MAX / 10 * tenths), guest)
    };
    let held = [hold(1, &thief), hold(6, &thief), hold(5, &thief), hold(9, &other)];
    // The second look finds the same one on its way out.
    for _ in 0..2 {
        room.shed();
        let leave = held.each_ref().map(|(_, guest)| guest.leaves.load(Ordering::Relaxed));
        assert_eq!(leave, [false, true, false, false]);
    }
}

#[test]
fn a_token_follows_so_much_and_no_more_until_a_stream_ends() {
    let room = Room::new(CONNECTIONS_MIN, Door::open());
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
fn no_token_leaves_others_without_bytes_or_an_administrator_without_a_place() {
    let room = Room::new(CONNECTIONS_MIN, Door::open());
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
async fn whoever_waits_for_a_place_gets_that_of_a_connection_that_falls_quiet() {
    let room = Room::new(1, Door::open());
    let (number, guest) = room.enter();
    guest.work(false, &Caller::Anybody).expect("peers and workers are never too many");
    let next = room.make_room();
    tokio::pin!(next);
    for leaves in [false, true] {
        tokio::select! {
            biased;
            () = &mut next => panic!("the only place is taken"),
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
