//! The threads of a node, and the means to run tasks on them (docs/internals/threads.md).
//!
//! The event loop runs on the core thread, Raft streams on the peers thread, and all other
//! connections on the I/O threads. Under madsim, every [`Spawner`] is `tokio::spawn`.

#[cfg(not(madsim))]
mod layout;
#[cfg(not(madsim))]
mod pool;
#[cfg_attr(madsim, allow(dead_code, reason = "the simulator has one thread"))]
mod wake;

use tokio::sync::watch;
use tokio::task::JoinHandle;

#[cfg(not(madsim))]
pub use self::layout::ThreadLayout;
#[cfg(not(madsim))]
pub(crate) use self::pool::NodeThreads;
pub(crate) use self::wake::{WakeBatcher, batched};

/// Runs tasks on one thread of a node. The default runs them on the caller's runtime.
#[derive(Clone, Debug, Default)]
pub struct Spawner {
    #[cfg(not(madsim))]
    runtime: Option<tokio::runtime::Handle>,
    /// Becomes true when an essential task has panicked.
    panicked: watch::Sender<bool>,
}

/// The threads on which a node runs everything but its event loop.
#[derive(Clone, Debug)]
pub struct Spawners {
    /// The thread for Raft streams and snapshot transfers.
    pub(crate) peers: Spawner,
    /// The threads for clients and workers. There is at least one.
    pub(crate) io: Vec<Spawner>,
}

impl Default for Spawners {
    /// Runs everything on the caller's runtime.
    fn default() -> Self {
        Self { peers: Spawner::default(), io: vec![Spawner::default()] }
    }
}

impl Spawners {
    /// The I/O thread that also accepts connections and runs periodic checks.
    pub(crate) fn first_io(&self) -> &Spawner {
        &self.io[0]
    }
}

impl Spawner {
    pub(crate) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        #[cfg(not(madsim))]
        if let Some(runtime) = &self.runtime {
            return runtime.spawn(task);
        }
        tokio::spawn(task)
    }

    /// Spawns a task without which the node cannot work, such as an accept loop. Its panic stops
    /// the node, whereas that of any other task ends only one request or connection.
    pub(crate) fn spawn_essential(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        let panicked = self.panicked.clone();
        self.spawn(async move {
            let _alarm = PanicAlarm(panicked);
            task.await;
        })
    }
}

/// Reports a panic that unwinds through its owner.
struct PanicAlarm(watch::Sender<bool>);

impl Drop for PanicAlarm {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.send_replace(true);
        }
    }
}
