//! Tests of the choice of a worker for an `http` run. Here a payload is its own destination.

use alloc::string::String;

use super::super::destinations::SLICE_RUNS;
use super::*;
use crate::spec::destination::AllowedUrls;

impl DispatchFixture {
    fn for_requests() -> Self {
        let read =
            |payload: &[u8]| String::from_utf8(payload.to_vec()).ok().filter(|it| !it.is_empty());
        Self { planner: Planner::new(read), ..Self::new(&[]) }
    }

    fn join_allowing(&mut self, number: u64, slots: u32, prefixes: &[&str]) {
        self.join(number, slots, &[]);
        let allowed = prefixes.iter().map(|prefix| (*prefix).into()).collect();
        let session = self.sessions.session_mut(SessionId(number)).expect("it has joined");
        session.hello.urls = Some(Box::new(AllowedUrls { allowed, excluded: Vec::new() }));
    }

    /// Submits `count` tasks. Each id is the destination and a number.
    fn request(&mut self, destination: &str, count: usize) {
        let ids = Vec::from_iter(
            (0..count).map(|number| format!("{}{number}", destination.replace('/', ":"))),
        );
        for ids in ids.chunks(crate::limits::ENTRY_COMMANDS_MAX) {
            let create = |id| Create {
                payload: destination.as_bytes(),
                ..crate::leader::tests::create(id, None)
            };
            let creates = Vec::from_iter(ids.iter().map(|id| Command::Create(create(id))));
            self.apply_with(&Profile { kind: "http".into(), ..profile() }, &creates);
        }
    }
}

#[test]
fn request_waits_for_its_busy_worker_and_delays_no_other() {
    let mut rig = DispatchFixture::for_requests();
    rig.join_allowing(1, 1, &["h/shop/"]);
    rig.join_allowing(2, 9, &["h/alerts/"]);
    rig.request("h/shopping/", 1);
    rig.request("h/shop/paid/", 2);
    rig.request("h/alerts/", 1);
    assert_eq!(rig.plan(), [("h:shop:paid:0".into(), 1), ("h:alerts:0".into(), 2)]);
    assert_eq!(rig.planner.take_unwanted("default", "http"), None, "its URL is not known yet");
    assert_eq!(rig.plan(), [("h:shop:paid:1".into(), 1)]);
    assert!(rig.plan().is_empty());
    assert_eq!(rig.planner.pools.awake().count(), 0, "the other run costs no further work");

    rig.join_allowing(3, 1, &["h/"]);
    assert_eq!(rig.plan(), [("h:shopping:0".into(), 3)]);
}

#[test]
fn worker_without_a_list_takes_every_request() {
    let mut rig = DispatchFixture::for_requests();
    rig.join_allowing(1, 1, &["a/"]);
    rig.request("b/", 1);
    assert!(rig.plan().is_empty());
    rig.join(2, 1, &[]);
    assert_eq!(rig.plan(), [("b:0".into(), 2)]);
}

#[test]
fn invalid_payload_goes_to_any_worker_which_reports_it() {
    let mut rig = DispatchFixture::for_requests();
    rig.join_allowing(1, 1, &["a/"]);
    rig.request("", 1);
    assert_eq!(rig.plan(), [("0".into(), 1)]);
}

#[test]
fn backlog_is_read_in_slices_and_not_again_when_its_worker_restarts() {
    let mut rig = DispatchFixture::for_requests();
    rig.request("a/", SLICE_RUNS + 2);
    rig.join_allowing(1, 1, &["a/"]);
    assert!(rig.plan().is_empty() && rig.planner.is_building());
    assert_eq!(rig.plan(), [("a:0".into(), 1)]);
    rig.sessions.disconnect(SessionId(1));
    assert!(rig.plan().is_empty() && !rig.planner.is_building());
    rig.join_allowing(2, 1, &["a/"]);
    assert_eq!(rig.plan(), [("a:1".into(), 2)]);
}

#[test]
fn runs_under_a_forgotten_prefix_still_start() {
    let mut rig = DispatchFixture::for_requests();
    rig.request("a/b/", 1);
    rig.join_allowing(1, 0, &["a/b/"]);
    assert!(rig.plan().is_empty());
    rig.sessions.disconnect(SessionId(1));
    let many = Vec::from_iter((0..2_000).map(|number| format!("other{number}/")));
    rig.join_allowing(2, 1, &Vec::from_iter(many.iter().map(String::as_str)));
    assert!(rig.plan().is_empty());
    rig.join_allowing(3, 1, &["a/"]);
    assert_eq!(rig.plan(), [("a:b:0".into(), 3)]);
}
