//! The history thread, which performs a node's history effects one at a time and replies through
//! the node's inbox.
//!
//! It retries an unavailable database with backoff. The node is told of each failure, and resends
//! its batch after the next `HistoryReady`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dtask_core::id::ClusterId;
use dtask_core::node::Input;
use dtask_core::state::AuditAction;
use dtask_core::state::outbox::HistoryBatch;
use dtask_history::writer::{Cleanup, CursorPosition, HistoryWriter, WriteError};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::retention::{RetentionPasses, sweep_audit};
use crate::host::inbox::NodeHandle;
use crate::ports::{HistorySink, TroubleCallback};

/// The capacity of the thread's queue. A node has 2 batches in flight and rarely opens or closes,
/// so a full queue means that the thread is stuck. Further commands are dropped.
const COMMANDS_MAX: usize = 16;
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// The thread's nice value. Under contention it still gets a tenth of a normal CPU share.
#[cfg(not(madsim))]
const NICE: i32 = 10;
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How often an idle thread checks that the database is still available.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between retention sweeps. A leader with a wrong clock steps down before its first.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
/// The pause between two slices of a sweep while there is nothing to store.
const SLICE_PAUSE: Duration = Duration::from_millis(100);
/// How long the node reports a rejected row, so that one rejected at night is seen the next day.
const REPORT_REJECTED_FOR: Duration = Duration::from_secs(24 * 3_600);
/// The message that `dtask troubles` and `dtask cluster doctor` show during that time.
const REJECTED: &str = "the history database rejected rows within the last 24 hours, and they are \
                        missing from history; the table dtask_rejected lists them with the reason";

enum HistoryCommand {
    Open(ClusterId),
    Store(Box<HistoryBatch>),
    Close,
}

/// The node's handle to the history thread. Dropping it ends the thread after its current command.
pub struct HistoryHandle {
    commands: mpsc::Sender<HistoryCommand>,
    report: Arc<OnceLock<TroubleCallback>>,
}

impl std::fmt::Debug for HistoryHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HistoryHandle").finish_non_exhaustive()
    }
}

impl HistoryHandle {
    pub fn start<W: HistoryWriter>(writer: W, node: NodeHandle) -> std::io::Result<Self> {
        let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
        let report = Arc::<OnceLock<TroubleCallback>>::default();
        let thread = HistoryThread {
            writer,
            node,
            report: report.clone(),
            commands: receiver,
            last_error: None,
            opened: None,
            passes: RetentionPasses::default(),
            unerased: None,
        };
        spawn(thread.run())?;
        Ok(Self { commands, report })
    }

    fn enqueue(&self, command: HistoryCommand) {
        if self.commands.try_send(command).is_err() {
            // The node retries after a timeout. Only a long schema migration fills the queue.
            tracing::warn!(
                "the history writer is busy, possibly with a schema migration; the node will retry"
            );
        }
    }
}

impl HistorySink for HistoryHandle {
    fn open(&mut self, cluster: ClusterId) {
        self.enqueue(HistoryCommand::Open(cluster));
    }

    fn store(&mut self, batch: Box<HistoryBatch>) {
        self.enqueue(HistoryCommand::Store(batch));
    }

    fn close(&mut self) {
        self.enqueue(HistoryCommand::Close);
    }

    fn report_to(&mut self, report: TroubleCallback) {
        self.report.get_or_init(|| report);
    }
}

#[cfg(not(madsim))]
fn spawn(work: impl Future<Output = ()> + Send + 'static) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("history".into()).spawn(move || {
        lower_priority();
        runtime.block_on(work);
    })?;
    Ok(())
}

/// P9.5: history must not delay any run, so this thread yields under CPU contention. The outbox
/// buffers its backlog, and refuses new tasks before it is full.
///
/// An unoptimized thread needs about 10 times the CPU time. If it also yielded, reads on a busy
/// machine would stop waiting for it.
#[cfg(not(madsim))]
fn lower_priority() {
    if cfg!(debug_assertions) {
        return;
    }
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

struct HistoryThread<W> {
    writer: W,
    node: NodeHandle,
    report: Arc<OnceLock<TroubleCallback>>,
    commands: mpsc::Receiver<HistoryCommand>,
    /// The latest error, which is not logged again on every retry.
    last_error: Option<String>,
    /// The epoch that was last logged as opened, so that reopening the same database logs nothing.
    opened: Option<u64>,
    passes: RetentionPasses,
    /// The trouble to report while erased data cannot be removed from the database's files.
    unerased: Option<String>,
}

impl<W: HistoryWriter> HistoryThread<W> {
    async fn run(mut self) {
        let mut next = self.commands.recv().await;
        while let Some(command) = next {
            next = match command {
                HistoryCommand::Open(cluster) => self.serve(cluster).await,
                // These belong to a leadership that has ended.
                HistoryCommand::Store(_) | HistoryCommand::Close => self.commands.recv().await,
            };
        }
        self.writer.close().await;
    }

    /// Serves one leadership, and returns the command that ended it.
    async fn serve(&mut self, cluster: ClusterId) -> Option<HistoryCommand> {
        let mut pause = Duration::ZERO;
        // The cursor that a failed batch would have set, until the next batch arrives.
        let mut unreached = None;
        loop {
            // Back off only after a failure to open or store, because batches are discarded during
            // the backoff. The node may have requested a second open while this thread was
            // retrying, seen the first succeed, and queued its batch behind the second. Discarding
            // that batch would leave the node waiting forever.
            if !pause.is_zero()
                && let Err(command) = self.pause(pause).await
            {
                return command;
            }
            pause = (pause * 2).clamp(RETRY_FIRST, RETRY_MAX);
            match self.writer.open(cluster).await.and_then(CursorPosition::checked) {
                Ok(cursor) => {
                    unreached.take_if(|through| *through == cursor.through);
                    if self.opened.replace(cursor.epoch) != Some(cursor.epoch) {
                        tracing::info!(cursor.epoch, cursor.through, "history database opened");
                    }
                    let ready =
                        Input::HistoryReady { epoch: cursor.epoch, through: cursor.through };
                    self.send(ready).await;
                }
                Err(error) => {
                    self.report_failure(&error).await;
                    continue;
                }
            }
            let mut sweep_at = Instant::now() + SWEEP_EVERY;
            // An earlier leader may have left erasures unfinished.
            let mut is_erasing = true;
            loop {
                self.report_troubles();
                is_erasing = is_erasing && self.erase().await;
                if sweep_at <= Instant::now() && !self.sweep().await {
                    sweep_at = Instant::now() + SWEEP_EVERY;
                }
                let is_busy = is_erasing || sweep_at <= Instant::now();
                let idle = if is_busy { SLICE_PAUSE } else { PING_INTERVAL };
                let command = tokio::select! {
                    biased;
                    command = self.commands.recv() => command,
                    () = tokio::time::sleep(idle) => match self.writer.ping().await {
                        Ok(()) => continue,
                        Err(error) => {
                            self.report_failure(&error).await;
                            break;
                        }
                    },
                };
                match command {
                    // The node queued it behind the failed batch, and sends both again.
                    Some(HistoryCommand::Store(batch)) if unreached.take() == Some(batch.after) => {
                    }
                    Some(HistoryCommand::Store(batch)) => match self.writer.store(&batch).await {
                        Ok(through) => {
                            pause = Duration::ZERO;
                            self.last_error = None;
                            is_erasing |= batch.audit_entries.iter().any(|row| {
                                row.entry.bulk.is_some()
                                    && matches!(
                                        row.entry.action,
                                        AuditAction::Erase | AuditAction::Delete
                                    )
                            });
                            let epoch = batch.epoch;
                            self.send(Input::HistoryStored { epoch, through }).await;
                        }
                        Err(error) => {
                            unreached = (batch.through > batch.after).then_some(batch.through);
                            self.report_failure(&error).await;
                            break;
                        }
                    },
                    Some(HistoryCommand::Close) => {
                        self.writer.close().await;
                        return self.commands.recv().await;
                    }
                    other @ (Some(HistoryCommand::Open(_)) | None) => return other,
                }
            }
        }
    }

    /// A trouble expires unless it is reported again, so this runs every [`PING_INTERVAL`].
    fn report_troubles(&self) {
        if let (Some(report), Some(at)) = (self.report.get(), self.writer.rejected_at())
            && dtask_client::api::when::now().since(at) < REPORT_REJECTED_FOR
        {
            report(REJECTED);
        }
        if let (Some(report), Some(trouble)) = (self.report.get(), &self.unerased) {
            report(trouble);
        }
    }

    /// Runs one slice of the erasures, and returns whether more is due.
    async fn erase(&mut self) -> bool {
        if has_more(self.writer.clean(Cleanup::Erasures).await) {
            return true;
        }
        let error = self.writer.clean(Cleanup::UnusedSpace).await.err();
        self.unerased =
            error.map(|it| format!("erased data remains in the history database: {it}"));
        false
    }

    /// Runs one slice of a retention sweep, and returns whether more is due.
    async fn sweep(&mut self) -> bool {
        self.erase().await
            || has_more(self.writer.sweep(dtask_client::api::when::now()).await)
            || has_more(sweep_audit(&mut self.writer, &self.node).await)
            || has_more(self.writer.clean(Cleanup::AuditCopies).await)
            || has_more(self.passes.step(&mut self.writer, &self.node).await)
    }

    /// Waits for the backoff. Any command other than a batch ends the wait and the leadership.
    async fn pause(&mut self, pause: Duration) -> Result<(), Option<HistoryCommand>> {
        let wake = tokio::time::sleep(pause);
        tokio::pin!(wake);
        loop {
            tokio::select! {
                biased;
                () = &mut wake => return Ok(()),
                command = self.commands.recv() => match command {
                    // The node resends the batch after `HistoryReady`.
                    Some(HistoryCommand::Store(_)) => {}
                    Some(HistoryCommand::Close) => return Err(self.commands.recv().await),
                    other @ (Some(HistoryCommand::Open(_)) | None) => return Err(other),
                },
            }
        }
    }

    async fn report_failure(&mut self, error: &WriteError) {
        let text = error.to_string();
        if self.last_error.as_ref() != Some(&text) {
            tracing::warn!(
                error = %text,
                "history is not being written; accepted tasks keep running, and the node will retry"
            );
            self.last_error = Some(text.clone());
        }
        self.opened = None;
        self.send(Input::HistoryFailed { why: text.into() }).await;
        if let WriteError::ForeignCluster { found, epoch, .. } = *error {
            self.send(Input::HistoryForeign { owner: ClusterId(found), epoch }).await;
        }
    }

    async fn send(&mut self, input: Input) {
        // If the node is gone, this thread ends when its handle is dropped.
        let _ = self.node.send(input).await;
    }
}

/// Whether a slice has left more to delete. After an error, the next sweep tries again.
fn has_more(swept: Result<bool, WriteError>) -> bool {
    swept.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot delete expired rows from the history database; will retry");
        false
    })
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::VecDeque;
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::host::inbox::{HostMessage, Inbox, inbox};

    const CLUSTER: ClusterId = ClusterId(7);

    /// A fake database that fails as scripted. After the script ends, every call succeeds.
    #[derive(Clone, Default)]
    struct ScriptedWriter {
        failures: Arc<Mutex<VecDeque<bool>>>,
        opens: Arc<Mutex<Vec<ClusterId>>>,
        through: u64,
    }

    impl ScriptedWriter {
        /// Each `true` makes one call fail.
        fn new(failures: &[bool]) -> Self {
            let failures = Arc::new(Mutex::new(failures.iter().copied().collect()));
            Self { failures, ..Self::default() }
        }

        fn try_once(&self) -> Result<(), WriteError> {
            let mut failures = self.failures.lock().expect("no test panics with it");
            match failures.pop_front() {
                Some(true) => Err(WriteError::Unavailable("unplugged".into())),
                Some(false) | None => Ok(()),
            }
        }
    }

    impl HistoryWriter for ScriptedWriter {
        async fn open(&mut self, cluster: ClusterId) -> Result<CursorPosition, WriteError> {
            self.opens.lock().expect("no test panics with it").push(cluster);
            self.try_once()?;
            Ok(CursorPosition { epoch: 3, through: self.through })
        }

        async fn store(&mut self, batch: &HistoryBatch) -> Result<u64, WriteError> {
            self.try_once()?;
            self.through = batch.through;
            Ok(batch.through)
        }

        async fn close(&mut self) {}
    }

    fn start(writer: ScriptedWriter) -> (HistoryHandle, Inbox) {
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
            audit_entries: Vec::new(),
            waits: Vec::new(),
            journal: Vec::new(),
        })
    }

    fn next_input(inbox: &mut Inbox) -> Input {
        match inbox.arrivals.blocking_recv().expect("the thread lives") {
            HostMessage::Input(input) => input,
            other => panic!("{other:?} is no input"),
        }
    }

    #[test]
    fn failed_open_is_reported_and_retried() {
        let (mut history, mut inbox) = start(ScriptedWriter::new(&[true, true, false]));
        history.open(CLUSTER);
        assert!(matches!(next_input(&mut inbox), Input::HistoryFailed { .. }));
        assert!(matches!(next_input(&mut inbox), Input::HistoryFailed { .. }));
        assert_eq!(next_input(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        history.store(batch(0, 5));
        assert_eq!(next_input(&mut inbox), Input::HistoryStored { epoch: 3, through: 5 });
    }

    #[test]
    fn failed_batch_is_reported_and_the_database_reopened() {
        let (mut history, mut inbox) = start(ScriptedWriter::new(&[false, false, true]));
        history.open(CLUSTER);
        assert_eq!(next_input(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        history.store(batch(0, 5));
        assert_eq!(next_input(&mut inbox), Input::HistoryStored { epoch: 3, through: 5 });
        history.store(batch(5, 9));
        // This batch was queued behind the one that fails, so it gets no reply.
        history.store(batch(9, 12));
        assert!(matches!(next_input(&mut inbox), Input::HistoryFailed { .. }));
        assert_eq!(next_input(&mut inbox), Input::HistoryReady { epoch: 3, through: 5 });
        history.store(batch(5, 9));
        assert_eq!(next_input(&mut inbox), Input::HistoryStored { epoch: 3, through: 9 });
    }

    #[test]
    fn close_stops_retries_until_the_next_open() {
        let writer = ScriptedWriter::new(&[true]);
        let opens = writer.opens.clone();
        let (mut history, mut inbox) = start(writer);
        history.open(CLUSTER);
        assert!(matches!(next_input(&mut inbox), Input::HistoryFailed { .. }));
        history.close();
        // A late batch from the ended leadership gets no reply.
        history.store(batch(0, 5));
        history.open(ClusterId(8));
        assert_eq!(next_input(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        let opens = opens.lock().expect("no test panics with it").clone();
        assert_eq!(opens.last(), Some(&ClusterId(8)));
    }

    #[test]
    fn a_batch_behind_a_second_open_is_stored() {
        let (mut history, mut inbox) = start(ScriptedWriter::new(&[]));
        history.open(CLUSTER);
        assert_eq!(next_input(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        // The node requested another open while the thread was retrying, then saw the first
        // succeed.
        history.open(CLUSTER);
        history.store(batch(0, 5));
        assert_eq!(next_input(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        assert_eq!(next_input(&mut inbox), Input::HistoryStored { epoch: 3, through: 5 });
    }

    #[test]
    fn the_thread_ends_with_its_handle() {
        let (mut history, mut inbox) = start(ScriptedWriter::new(&[]));
        history.open(CLUSTER);
        assert_eq!(next_input(&mut inbox), Input::HistoryReady { epoch: 3, through: 0 });
        drop(history);
        assert!(inbox.arrivals.blocking_recv().is_none(), "the thread's way to the node is gone");
    }
}
