//! The history thread, which performs a node's history effects one at a time and replies through
//! the node's inbox.
//!
//! It retries an unavailable database with backoff. The node is told of each failure, and resends
//! its batch after the next `HistoryReady`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dtask_core::id::ClusterId;
use dtask_core::node::Input;
use dtask_core::state::outbox::HistoryBatch;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::retention::Passes;
use super::writer::{Cursor, WriteError, Writer};
use crate::host::inbox::NodeHandle;
use crate::ports::{History, Report};

/// The capacity of the thread's queue. A node has one batch in flight and rarely opens or closes,
/// so a full queue means that the thread is stuck. Further commands are dropped.
const ORDERS_MAX: usize = 16;
/// The initial retry backoff.
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// The thread's nice value. Under CPU contention it gets a tenth of a normal share, so it never
/// starves.
#[cfg(not(madsim))]
const NICE: i32 = 10;
/// The maximum retry backoff.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How often an idle thread checks that the database is still available.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The interval between retention sweeps. A leader with a wrong clock steps down before its first.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
/// The pause between two slices of a sweep while there is nothing to store.
const SLICE_PAUSE: Duration = Duration::from_millis(100);
/// How long the node reports a rejected row, so that one rejected at night is seen the next day.
const REPORT_REJECTED_FOR: Duration = Duration::from_secs(24 * 3_600);
/// What `dtask troubles` and `dtask cluster doctor` show during that time.
const REJECTED: &str = "the history database rejected rows within the last 24 hours, and they are \
                        missing from history; the table dtask_rejected lists them with the reason";

enum Order {
    Open(ClusterId),
    Store(Box<HistoryBatch>),
    Close,
}

/// The node's handle to the history thread. Dropping it ends the thread after its current command.
pub struct HistoryHandle {
    orders: mpsc::Sender<Order>,
    report: Arc<OnceLock<Report>>,
}

impl std::fmt::Debug for HistoryHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HistoryHandle").finish_non_exhaustive()
    }
}

impl HistoryHandle {
    pub fn start<W: Writer>(writer: W, node: NodeHandle) -> std::io::Result<Self> {
        let (orders, receiver) = mpsc::channel(ORDERS_MAX);
        let report = Arc::<OnceLock<Report>>::default();
        let tender = Tender {
            writer,
            node,
            report: report.clone(),
            orders: receiver,
            last_error: None,
            opened: None,
            passes: Passes::default(),
        };
        spawn(tender.run())?;
        Ok(Self { orders, report })
    }

    fn order(&self, order: Order) {
        if self.orders.try_send(order).is_err() {
            // The node retries after a timeout. The queue fills only during a long schema
            // migration.
            tracing::warn!(
                "the history writer is busy, possibly with a schema migration; the node will retry"
            );
        }
    }
}

impl History for HistoryHandle {
    fn open(&mut self, cluster: ClusterId) {
        self.order(Order::Open(cluster));
    }

    fn store(&mut self, batch: Box<HistoryBatch>) {
        self.order(Order::Store(batch));
    }

    fn close(&mut self) {
        self.order(Order::Close);
    }

    fn report_to(&mut self, report: Report) {
        self.report.get_or_init(|| report);
    }
}

#[cfg(not(madsim))]
fn spawn(work: impl Future<Output = ()> + Send + 'static) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("history".into()).spawn(move || {
        give_way();
        runtime.block_on(work);
    })?;
    Ok(())
}

/// P9.5: history must not delay any run, so this thread yields under CPU contention. The outbox
/// buffers its backlog, and refuses new tasks before it is full.
#[cfg(not(madsim))]
fn give_way() {
    if let Err(error) = dtask_client::platform::set_thread_nice(NICE) {
        tracing::debug!(%error, "cannot lower the priority of the history thread");
    }
}

/// The simulator is single-threaded, so the work runs as a task.
#[cfg(madsim)]
fn spawn(work: impl Future<Output = ()> + Send + 'static) -> std::io::Result<()> {
    tokio::spawn(work);
    Ok(())
}

/// The state of the history thread.
struct Tender<W> {
    writer: W,
    node: NodeHandle,
    report: Arc<OnceLock<Report>>,
    orders: mpsc::Receiver<Order>,
    /// The latest error, which is not logged again on every retry.
    last_error: Option<String>,
    /// The epoch that was last logged as opened, so that reopening the same database logs nothing.
    opened: Option<u64>,
    passes: Passes,
}

impl<W: Writer> Tender<W> {
    async fn run(mut self) {
        let mut next = self.orders.recv().await;
        while let Some(order) = next {
            next = match order {
                Order::Open(cluster) => self.serve(cluster).await,
                // These belong to a leadership that has ended.
                Order::Store(_) | Order::Close => self.orders.recv().await,
            };
        }
        self.writer.close().await;
    }

    /// Serves one leadership, and returns the command that ended it.
    async fn serve(&mut self, cluster: ClusterId) -> Option<Order> {
        let mut pause = Duration::ZERO;
        loop {
            // Back off only after a failure to open or store, because batches are discarded during
            // the backoff. The node may have requested a second open while this thread was
            // retrying, seen the first succeed, and queued its batch behind the second. Discarding
            // that batch would leave the node waiting forever.
            if !pause.is_zero()
                && let Err(order) = self.pause(pause).await
            {
                return order;
            }
            pause = (pause * 2).clamp(RETRY_FIRST, RETRY_MAX);
            match self.writer.open(cluster).await.and_then(Cursor::checked) {
                Ok(cursor) => {
                    if self.opened.replace(cursor.epoch) != Some(cursor.epoch) {
                        tracing::info!(cursor.epoch, cursor.through, "history database opened");
                    }
                    let ready =
                        Input::HistoryReady { epoch: cursor.epoch, through: cursor.through };
                    self.tell(ready).await;
                }
                Err(error) => {
                    self.complain(&error).await;
                    continue;
                }
            }
            let mut sweep_at = Instant::now() + SWEEP_EVERY;
            loop {
                self.report_rejected();
                if sweep_at <= Instant::now() && !self.sweep().await {
                    sweep_at = Instant::now() + SWEEP_EVERY;
                }
                let idle = if sweep_at <= Instant::now() { SLICE_PAUSE } else { LOOK_EVERY };
                let order = tokio::select! {
                    biased;
                    order = self.orders.recv() => order,
                    () = tokio::time::sleep(idle) => match self.writer.look().await {
                        Ok(()) => continue,
                        Err(error) => {
                            self.complain(&error).await;
                            break;
                        }
                    },
                };
                match order {
                    Some(Order::Store(batch)) => match self.writer.store(&batch).await {
                        Ok(through) => {
                            pause = Duration::ZERO;
                            self.last_error = None;
                            let epoch = batch.epoch;
                            self.tell(Input::HistoryStored { epoch, through }).await;
                        }
                        Err(error) => {
                            self.complain(&error).await;
                            break;
                        }
                    },
                    Some(Order::Close) => {
                        self.writer.close().await;
                        return self.orders.recv().await;
                    }
                    other @ (Some(Order::Open(_)) | None) => return other,
                }
            }
        }
    }

    /// A trouble expires unless it is reported again, so this runs at least every [`LOOK_EVERY`].
    fn report_rejected(&self) {
        if let (Some(report), Some(at)) = (self.report.get(), self.writer.rejected_at())
            && dtask_client::api::when::now().since(at) < REPORT_REJECTED_FOR
        {
            report(REJECTED);
        }
    }

    /// Runs one slice of a retention sweep, and returns whether more is due.
    async fn sweep(&mut self) -> bool {
        let has_more = |swept: Result<bool, WriteError>| {
            swept.unwrap_or_else(|error| {
                tracing::warn!(
                    %error,
                    "cannot delete expired rows from the history database; will retry"
                );
                false
            })
        };
        has_more(self.writer.sweep(dtask_client::api::when::now()).await)
            || has_more(self.passes.step(&mut self.writer, &self.node).await)
    }

    /// Waits for the backoff. Any command other than a batch ends the wait and the leadership.
    async fn pause(&mut self, pause: Duration) -> Result<(), Option<Order>> {
        let wake = tokio::time::sleep(pause);
        tokio::pin!(wake);
        loop {
            tokio::select! {
                biased;
                () = &mut wake => return Ok(()),
                order = self.orders.recv() => match order {
                    // The node resends the batch after `HistoryReady`.
                    Some(Order::Store(_)) => {}
                    Some(Order::Close) => return Err(self.orders.recv().await),
                    other @ (Some(Order::Open(_)) | None) => return Err(other),
                },
            }
        }
    }

    async fn complain(&mut self, error: &WriteError) {
        let text = error.to_string();
        if self.last_error.as_ref() != Some(&text) {
            tracing::warn!(
                error = %text,
                "history is not being written; accepted tasks keep running, and the node will retry"
            );
            self.last_error = Some(text.clone());
        }
        self.opened = None;
        self.tell(Input::HistoryFailed { why: text.into() }).await;
        if let WriteError::ForeignCluster { found, epoch, .. } = *error {
            self.tell(Input::HistoryForeign { owner: ClusterId(found), epoch }).await;
        }
    }

    async fn tell(&mut self, input: Input) {
        // If the node is gone, this thread ends when its handle is dropped.
        let _ = self.node.tell(input).await;
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::VecDeque;
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::host::inbox::{Arrival, Inbox, inbox};

    const CLUSTER: ClusterId = ClusterId(7);

    /// A fake database that fails as scripted. After the script ends, every call succeeds.
    #[derive(Clone, Default)]
    struct Scripted {
        failures: Arc<Mutex<VecDeque<bool>>>,
        opens: Arc<Mutex<Vec<ClusterId>>>,
        through: u64,
    }

    impl Scripted {
        /// Each `true` makes one call fail.
        fn new(failures: &[bool]) -> Self {
            let failures = Arc::new(Mutex::new(failures.iter().copied().collect()));
            Self { failures, ..Self::default() }
        }

        fn try_once(&self) -> Result<(), WriteError> {
            let mut failures = self.failures.lock().expect("no test panics with it");
            match failures.pop_front() {
                Some(true) => Err(WriteError::Away("unplugged".into())),
                Some(false) | None => Ok(()),
            }
        }
    }

    impl Writer for Scripted {
        async fn open(&mut self, cluster: ClusterId) -> Result<Cursor, WriteError> {
            self.opens.lock().expect("no test panics with it").push(cluster);
            self.try_once()?;
            Ok(Cursor { epoch: 3, through: self.through })
        }

        async fn store(&mut self, batch: &HistoryBatch) -> Result<u64, WriteError> {
            self.try_once()?;
            self.through = batch.through;
            Ok(batch.through)
        }

        async fn close(&mut self) {}
    }

    fn start(writer: Scripted) -> (HistoryHandle, Inbox) {
        let (node, inbox) = inbox();
        (HistoryHandle::start(writer, node).expect("a thread"), inbox)
    }

    fn batch(after: u64, through: u64) -> Box<HistoryBatch> {
        Box::new(HistoryBatch {
            cluster: CLUSTER,
            epoch: 3,
            after,
            through,
            gap: None,
            tasks: Vec::new(),
            runs: Vec::new(),
            attempts: Vec::new(),
            acts: Vec::new(),
        })
    }

    fn answer(inbox: &mut Inbox) -> Input {
        match inbox.arrivals.blocking_recv().expect("the thread lives") {
            Arrival::Input(input) => input,
            other => panic!("{other:?} is no input"),
        }
    }

    #[test]
    fn failed_open_is_reported_and_retried() {
        let (mut history, mut inbox) = start(Scripted::new(&[true, true, false]));
        history.open(CLUSTER);
        assert!(matches!(answer(&mut inbox), Input::HistoryFailed { .. }));
        assert!(matches!(answer(&mut inbox), Input::HistoryFailed { .. }));
        assert_eq!(answer(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        history.store(batch(0, 5));
        assert_eq!(answer(&mut inbox), Input::HistoryStored { epoch: 3, through: 5 });
    }

    #[test]
    fn failed_batch_is_reported_and_the_database_reopened() {
        let (mut history, mut inbox) = start(Scripted::new(&[false, false, true]));
        history.open(CLUSTER);
        assert_eq!(answer(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        history.store(batch(0, 5));
        assert_eq!(answer(&mut inbox), Input::HistoryStored { epoch: 3, through: 5 });
        history.store(batch(5, 9));
        assert!(matches!(answer(&mut inbox), Input::HistoryFailed { .. }));
        assert_eq!(answer(&mut inbox), Input::HistoryReady { epoch: 3, through: 5 });
        history.store(batch(5, 9));
        assert_eq!(answer(&mut inbox), Input::HistoryStored { epoch: 3, through: 9 });
    }

    #[test]
    fn close_stops_retries_until_the_next_open() {
        let writer = Scripted::new(&[true]);
        let opens = writer.opens.clone();
        let (mut history, mut inbox) = start(writer);
        history.open(CLUSTER);
        assert!(matches!(answer(&mut inbox), Input::HistoryFailed { .. }));
        history.close();
        // A late batch from the ended leadership gets no reply.
        history.store(batch(0, 5));
        history.open(ClusterId(8));
        assert_eq!(answer(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        let opens = opens.lock().expect("no test panics with it").clone();
        assert_eq!(opens.last(), Some(&ClusterId(8)));
    }

    #[test]
    fn a_batch_behind_a_second_open_is_stored() {
        let (mut history, mut inbox) = start(Scripted::new(&[]));
        history.open(CLUSTER);
        assert_eq!(answer(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        // The node requested another open while the thread was retrying, then saw the first
        // succeed.
        history.open(CLUSTER);
        history.store(batch(0, 5));
        assert_eq!(answer(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        assert_eq!(answer(&mut inbox), Input::HistoryStored { epoch: 3, through: 5 });
    }

    #[test]
    fn the_thread_ends_with_its_handle() {
        let (mut history, mut inbox) = start(Scripted::new(&[]));
        history.open(CLUSTER);
        assert_eq!(answer(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        drop(history);
        assert!(inbox.arrivals.blocking_recv().is_none(), "the thread's way to the node is gone");
    }
}
