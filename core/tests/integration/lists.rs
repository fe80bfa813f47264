//! Checks that listing tasks does not copy their payloads. That would block the node's thread long
//! enough for a leader to be deposed.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{Reply, Request, TaskFilter};
use dtask_core::effect::Effect;
use dtask_core::id::{Incarnation, NodeId, Ticket};
use dtask_core::limits;
use dtask_core::log::Recovered;
use dtask_core::machine::Driver;
use dtask_core::node::{Input, Node, NodeConfig};
use dtask_core::spec::{Backoff, NewTask, Profile, RetryPolicy, Schedule, TaskMetadata};
use dtask_core::state::view::TaskStatus;
use dtask_core::time::{Instant, Now, Timestamp};

/// Wraps the system allocator, and counts the allocated bytes.
struct ThreadCountingAllocator;

#[global_allocator]
static ALLOCATOR: ThreadCountingAllocator = ThreadCountingAllocator;

thread_local! {
    /// The total bytes that this thread has allocated.
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call goes to the system's allocator with the arguments as they came; counting
// touches a thread-local number that needs neither allocation nor destruction.
unsafe impl GlobalAlloc for ThreadCountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get() + layout.size());
        // SAFETY: the caller upholds `alloc`'s contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds `dealloc`'s contract.
        unsafe { System.dealloc(place, layout) }
    }
}

/// A single-node cluster whose disk syncs instantly.
struct SingleNode {
    driver: Driver<Node>,
    now: Now,
    replies: Vec<Reply>,
}

impl SingleNode {
    fn leading() -> Self {
        let config = NodeConfig::new(NodeId(1), vec![NodeId(1)], Incarnation(7), 1);
        let disk = Recovered { incarnation: Incarnation(7), boot_count: 1, ..Recovered::default() };
        let now = Now { mono: Instant::from_micros(1), wall: Timestamp::from_seconds(1_000) };
        let driver = Driver::new(Node::new(config, disk));
        let mut sole = Self { driver, now, replies: Vec::new() };
        for _ in 0..1_000 {
            sole.settle();
            if sole.driver.machine().is_leading() {
                return sole;
            }
            let sleep = sole.driver.sleep(sole.now).unwrap_or(Duration::from_millis(50));
            sole.now.mono = sole.now.mono + sleep;
            sole.now.wall = sole.now.wall + sleep;
            sole.driver.wake(sole.now);
        }
        panic!("a sole voter leads");
    }

    fn settle(&mut self) {
        loop {
            self.driver.flush(self.now);
            let effects: Vec<Effect> = self.driver.effects().collect();
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                match effect {
                    Effect::Persist(persist) => {
                        self.driver.feed(self.now, Input::Persisted { n: persist.n });
                    }
                    Effect::Reply { reply, .. } => self.replies.push(reply),
                    _ => {}
                }
            }
        }
    }

    /// Sends a request, and returns the reply and the bytes allocated to produce it.
    fn ask(&mut self, request: Request) -> (Reply, usize) {
        let before = ALLOCATED.get();
        let ask = Input::Request { ticket: Ticket(1), request, by: Default::default() };
        self.driver.feed(self.now, ask);
        self.settle();
        (self.replies.pop().expect("it is answered"), ALLOCATED.get() - before)
    }
}

fn large(number: usize) -> NewTask {
    let profile = Profile {
        kind: "nobody runs it".into(),
        queue: "default".into(),
        retry: RetryPolicy {
            max_retries: 0,
            backoff: Backoff::Fixed,
            backoff_base_ms: 1,
            backoff_max_ms: 1,
            no_retry_exit: Vec::new(),
        },
        run_timeout_ms: 1,
        key: "".into(),
        debounce: None,
        about: TaskMetadata::default(),
        conditions: None,
    };
    NewTask {
        id: format!("large-{number}").into(),
        name: "".into(),
        profile,
        payload: Bytes::from(vec![b'x'; limits::PAYLOAD_BYTES_MAX]),
        priority: 5,
        schedule: Schedule::Now,
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        trace: dtask_core::spec::TraceContext::default(),
    }
}

#[test]
fn listing_large_tasks_does_not_copy_payloads() {
    const TASKS: usize = 60;
    let mut node = SingleNode::leading();
    for number in 0..TASKS {
        node.ask(Request::Submit(vec![large(number)]));
    }
    let list = |statuses: &[TaskStatus], ids| Request::Tasks {
        ids,
        filter: Box::new(TaskFilter { statuses: statuses.to_vec(), ..TaskFilter::default() }),
        cursor: 0,
        limit: 1_000,
        stale: true,
    };
    let found = |reply: &Reply| match reply {
        Reply::Tasks { tasks, .. } => tasks.len(),
        other => panic!("not a list: {other:?}"),
    };
    let (running, cost) = node.ask(list(&[TaskStatus::Running], None));
    assert_eq!(found(&running), 0);
    assert!(cost < 8 << 10, "{cost} bytes to find nothing among {TASKS} tasks");
    let named = (0..TASKS).map(|number| format!("large-{number}").into()).collect();
    for request in [list(&[], None), list(&[], Some(named))] {
        let (all, cost) = node.ask(request);
        assert_eq!(found(&all), TASKS);
        assert!(cost < TASKS * (4 << 10), "{cost} bytes for {TASKS} tasks");
    }
    let (one, _) = node.ask(Request::Task { id: "large-7".into(), stale: true });
    assert!(matches!(one, Reply::Task(task) if task.payload.len() == limits::PAYLOAD_BYTES_MAX));
}
