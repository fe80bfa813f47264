//! Starts and stops the threads of a node. Each runs its own single-threaded tokio runtime.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use super::{Spawner, Spawners, ThreadLayout, wake};

/// How long a stopping thread waits for its blocking tasks, such as a history query.
const BLOCKING_TASKS_WAIT: Duration = Duration::from_millis(100);

/// The runtimes of a node. The thread that creates them is the core thread. Dropping them ends all
/// tasks, and returns once every socket is closed.
pub(crate) struct NodeThreads {
    /// `None` only while this is dropped.
    core: Option<Runtime>,
    spawners: Spawners,
    others: Vec<JoinHandle<()>>,
    stop: watch::Sender<bool>,
    panicked: watch::Sender<bool>,
}

impl NodeThreads {
    pub(crate) fn start(layout: ThreadLayout) -> io::Result<Self> {
        let mut core = Builder::new_current_thread();
        // Without an I/O driver, no socket can be used on the core thread by mistake.
        if !layout.has_peers_thread {
            core.enable_io();
        }
        let core = core.enable_time().build()?;
        let panicked = watch::Sender::new(false);
        let peers = Spawner { runtime: Some(core.handle().clone()), panicked: panicked.clone() };
        let mut threads = Self {
            core: Some(core),
            spawners: Spawners { peers, io: Vec::new() },
            others: Vec::new(),
            stop: watch::Sender::new(false),
            panicked,
        };
        if layout.has_peers_thread {
            threads.spawners.peers = threads.add("peers".to_owned())?;
        }
        for number in 1..=layout.io_threads.get() {
            let spawner = threads.add(format!("io-{number}"))?;
            threads.spawners.io.push(spawner);
        }
        Ok(threads)
    }

    fn add(&mut self, name: String) -> io::Result<Spawner> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, mut stop) = (runtime.handle().clone(), self.stop.subscribe());
        let alarm = super::PanicAlarm(self.panicked.clone());
        self.others.push(std::thread::Builder::new().name(name).spawn(move || {
            let _alarm = alarm;
            runtime.spawn(wake::relay_for_this_thread());
            drop(runtime.block_on(stop.wait_for(|stop| *stop)));
            runtime.shutdown_timeout(BLOCKING_TASKS_WAIT);
        })?);
        Ok(Spawner { runtime: Some(handle), panicked: self.panicked.clone() })
    }

    pub(crate) fn spawners(&self) -> Spawners {
        self.spawners.clone()
    }

    /// Runs `work` on the calling thread, and then stops all threads. Returns `None` if another
    /// thread or an essential task panicked first.
    pub(crate) fn run<T>(self, work: impl Future<Output = T>) -> Option<T> {
        let (core, mut panicked) = (self.core.as_ref()?, self.panicked.subscribe());
        core.spawn(wake::relay_for_this_thread());
        core.block_on(async {
            tokio::select! {
                biased;
                _ = panicked.wait_for(|panicked| *panicked) => None,
                done = work => Some(done),
            }
        })
    }
}

impl Drop for NodeThreads {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        for thread in self.others.drain(..) {
            let _reported_by_its_alarm = thread.join();
        }
        if let Some(core) = self.core.take() {
            core.shutdown_timeout(BLOCKING_TASKS_WAIT);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;

    use super::*;

    fn start() -> NodeThreads {
        NodeThreads::start(ThreadLayout::new(2, NonZeroUsize::new(2))).expect("threads can start")
    }

    #[test]
    fn panic_of_an_essential_task_stops_the_node() {
        let threads = start();
        threads.spawners().io[1].spawn_essential(async { panic!("the accept loop is broken") });
        assert_eq!(threads.run(std::future::pending::<()>()), None);
    }

    #[test]
    fn panic_of_a_request_leaves_its_thread_running() {
        let threads = start();
        let io = threads.spawners().io.remove(1);
        let name = threads.run(async {
            assert!(io.spawn(async { panic!("the handler is broken") }).await.is_err());
            io.spawn(async { std::thread::current().name().map(str::to_owned) }).await.ok()?
        });
        assert_eq!(name.flatten().as_deref(), Some("io-2"));
    }

    #[test]
    fn tasks_of_all_threads_are_gone_when_the_node_has_stopped() {
        let (threads, held) = (start(), std::sync::Arc::new(()));
        let spawners = threads.spawners();
        for spawner in spawners.io.iter().chain([&spawners.peers]) {
            let held = held.clone();
            spawner.spawn(async move { (std::future::pending::<()>().await, held) });
        }
        threads.run(async {});
        assert_eq!(std::sync::Arc::strong_count(&held), 1);
    }
}
