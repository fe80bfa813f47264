//! Tests of the host's event loop, with a fake state machine that records its inputs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dtask_client::clock::SystemClock;
use dtask_core::api::{Mutation, Reply, Request};
use dtask_core::effect::Effect;
use dtask_core::id::NodeId;
use dtask_core::log::Persist;
use dtask_core::machine::{Deadline, Machine, Outbox, WakeTime};
use dtask_core::node::Input;
use dtask_core::time::{Instant, Now};
use futures_util::FutureExt as _;
use tokio::sync::watch;

use crate::history::none::NoHistory;
use crate::host::event_loop::{HostParts, StopReason, run};
use crate::host::inbox::{NodeHandle, inbox};
use crate::host::peers::Peers;
use crate::host::status::NodeStatus;
use crate::ports::{Disk, SnapshotRead};

/// The timeout for anything that should happen.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A fake node. It replies to a barrier once its `Persist` is durable, halts on a cancel, makes the
/// disk fail on a delete, and ignores everything else.
#[derive(Default)]
struct RecordingNode {
    fed: Arc<Mutex<Vec<Input>>>,
    asked: Vec<dtask_core::id::Ticket>,
    persists: u64,
    /// Always has an expired deadline, as during a scan of a large state.
    busy: bool,
}

impl Machine for RecordingNode {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, _: Now, input: Input, out: &mut Outbox<Effect>) {
        match &input {
            Input::Request { ticket, request: Request::Barrier, .. } => {
                self.asked.push(*ticket);
                self.persists += 1;
                out.push(Effect::Persist(persist(self.persists)));
            }
            Input::Request { request: Request::Mutate(Mutation::Cancel { .. }), .. } => {
                let cause = dtask_core::effect::HaltCause::Damage;
                out.push(Effect::Halt { cause, reason: "it was told to".to_owned() });
            }
            Input::Request { request: Request::Mutate(Mutation::Delete { .. }), .. } => {
                out.push(Effect::Persist(persist(FATAL)));
            }
            Input::Persisted { n } => {
                for ticket in self.asked.drain(..) {
                    let reply = Reply::Applied { index: *n, changes: 0 };
                    out.push(Effect::Reply { ticket, reply });
                }
            }
            _ => {}
        }
        if input != Input::Flush && input != Input::Wake {
            self.fed.lock().expect("no test panics while it holds this").push(input);
        }
    }

    fn next_deadline(&self) -> Option<Deadline> {
        let at = WakeTime::Mono(Instant::from_micros(0));
        self.busy.then_some(Deadline { at, why: "a long walk" })
    }

    fn wake() -> Input {
        Input::Wake
    }

    fn flush() -> Input {
        Input::Flush
    }
}

fn persist(n: u64) -> Persist {
    Persist { n, hard_state: Default::default(), entries: Vec::new(), metadata: None }
}

/// The number of the `Persist` at which the disk fails.
const FATAL: u64 = u64::MAX;

/// A fake disk on which every write is durable at once.
struct QuickDisk(Option<watch::Sender<u64>>);

impl Disk for QuickDisk {
    fn persist(&mut self, persist: Persist) {
        if persist.n == FATAL {
            self.0 = None;
        }
        if let Some(durable) = &self.0 {
            durable.send_replace(persist.n);
        }
    }

    fn snapshot_write(&mut self, _: u64, _: Bytes) {}

    fn snapshot_finish(&mut self, _: u64) {}

    fn snapshot_abort(&mut self, _: u64) {}

    fn snapshot_read(&self, _: u64) -> Option<Box<dyn SnapshotRead>> {
        None
    }
}

struct RunningHost {
    node: NodeHandle,
    fed: Arc<Mutex<Vec<Input>>>,
    stop: watch::Sender<bool>,
    ended: tokio::task::JoinHandle<StopReason>,
}

fn start() -> RunningHost {
    start_with(RecordingNode::default())
}

fn start_with(scribe: RecordingNode) -> RunningHost {
    let (node, inbox) = inbox();
    let (durable, durable_seen) = watch::channel(0);
    let (stop, shutdown) = watch::channel(false);
    let fed = scribe.fed.clone();
    let ended = tokio::spawn(run(HostParts {
        node: scribe,
        clock: SystemClock,
        disk: QuickDisk(Some(durable)),
        durable: durable_seen,
        history: NoHistory::new(node.clone()),
        peers: Peers::new(node.clone(), Arc::new(NodeStatus::new(NodeId(1))), Default::default()),
        inbox,
        status: Arc::new(NodeStatus::new(NodeId(1))),
        shutdown,
    }));
    RunningHost { node, fed, stop, ended }
}

#[tokio::test]
async fn reply_is_sent_after_its_write_is_durable() {
    let running = start();
    let reply = running.node.request(Request::Barrier).await;
    assert_eq!(reply, Ok(Reply::Applied { index: 1, changes: 0 }));
    let fed = running.fed.lock().expect("no test panics while it holds this");
    assert!(matches!(fed[..], [Input::Request { .. }, Input::Persisted { n: 1 }]), "{fed:?}");
}

#[tokio::test]
async fn dropped_request_is_abandoned() {
    let running = start();
    let ask = running.node.request(Request::Workers);
    assert!(tokio::time::timeout(Duration::from_millis(20), ask).await.is_err());
    // The reply proves that all earlier inputs have been processed.
    running.node.request(Request::Barrier).await.expect("the host runs");
    let fed = running.fed.lock().expect("no test panics while it holds this");
    let Input::Request { ticket, .. } = fed[0] else { panic!("{fed:?}") };
    assert_eq!(fed[1], Input::Abandon { ticket });
}

/// Fills the inbox that `Abandon` uses. This does not yield, so the host cannot drain it meanwhile.
fn fill(node: &NodeHandle) {
    let tell = || tokio::task::unconstrained(node.send(Input::HistoryWanted { change: 9 }));
    while tell().now_or_never().is_some() {}
}

#[tokio::test]
async fn request_dropped_while_the_inbox_is_full_is_abandoned() {
    let running = start();
    let mut ask = Box::pin(running.node.request(Request::Workers));
    tokio::select! {
        biased;
        answer = &mut ask => panic!("{answer:?}"),
        // The reply proves that the earlier request has been processed.
        barrier = running.node.request(Request::Barrier) => barrier.expect("the host runs"),
    };
    fill(&running.node);
    drop(ask);
    running.node.request(Request::Barrier).await.expect("the host runs");
    let fed = running.fed.lock().expect("no test panics while it holds this");
    let Input::Request { ticket, .. } = fed[0] else { panic!("{:?}", fed[0]) };
    assert!(fed.contains(&Input::Abandon { ticket }));
}

#[tokio::test]
async fn request_dropped_while_queued_is_not_delivered() {
    let running = start();
    let mut ask = Box::pin(running.node.request(Request::Workers));
    assert!((&mut ask).now_or_never().is_none());
    fill(&running.node);
    drop(ask);
    running.node.request(Request::Barrier).await.expect("the host runs");
    let fed = running.fed.lock().expect("no test panics while it holds this");
    let put = |input: &Input| matches!(input, Input::Request { request: Request::Workers, .. });
    assert!(!fed.iter().any(put));
}

#[tokio::test]
async fn halt_ends_the_loop_with_its_reason() {
    let running = start();
    let request = Request::Mutate(Mutation::Cancel {
        id: "a".into(),
        run: None,
        request: None,
        retry: false,
    });
    assert!(running.node.request(request).await.is_err());
    let ended = running.ended.await.expect("the host does not panic");
    assert_eq!(ended, StopReason::Halted("it was told to".to_owned()));
}

#[tokio::test]
async fn shutdown_reaches_the_node_and_ends_the_loop() {
    let running = start();
    running.node.request(Request::Barrier).await.expect("the host runs");
    running.stop.send_replace(true);
    let ended = running.ended.await.expect("the host does not panic");
    assert_eq!(ended, StopReason::ShutDown);
    let fed = running.fed.lock().expect("no test panics while it holds this");
    assert_eq!(fed.last(), Some(&Input::Shutdown));
}

#[tokio::test]
async fn busy_loop_notices_shutdown() {
    let running = start_with(RecordingNode { busy: true, ..RecordingNode::default() });
    running.node.request(Request::Barrier).await.expect("the host runs");
    running.stop.send_replace(true);
    let ended = tokio::time::timeout(TIMEOUT, running.ended).await.expect("it is received");
    assert_eq!(ended.expect("the host does not panic"), StopReason::ShutDown);
}

#[tokio::test]
async fn busy_loop_notices_a_failed_disk() {
    let running = start_with(RecordingNode { busy: true, ..RecordingNode::default() });
    // The disk fails on this request's write.
    let request = Request::Mutate(Mutation::Delete { id: "a".into(), cancel: false, past: None });
    drop(running.node.request(request).await);
    let ended = tokio::time::timeout(TIMEOUT, running.ended).await.expect("it is seen");
    assert_eq!(ended.expect("the host does not panic"), StopReason::DiskFailed);
}

#[tokio::test]
async fn sessions_frames_end_when_the_worker_has_gone() {
    let running = start();
    let (session, frames) = running.node.open_session(None).await.expect("the host runs");
    running.node.send(Input::WorkerDisconnected { session }).await.expect("the host runs");
    assert_eq!(frames.recv().await, None);
}
