//! The client behind a proxy that loses responses and breaks connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use super::{HALVE, HOUR, NEW_YEAR, start};
use crate::testing::Scheduler;
use crate::{Client, Context, Error, Event, Filter, Task, Worker};

#[derive(Default)]
struct Faults {
    discard_responses: AtomicBool,
    refuse: AtomicBool,
    disconnect: Notify,
}

struct Proxy {
    client: Client,
    faults: Arc<Faults>,
    _listener: JoinSet<std::io::Result<()>>,
}

impl Proxy {
    async fn start(kit: &Scheduler) -> Result<Self, Error> {
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(Error::setup)?;
        let address = listener.local_addr().map_err(Error::setup)?;
        let (faults, mut tasks) = (Arc::<Faults>::default(), JoinSet::new());
        let (node, shared) = (kit.address(), faults.clone());
        tasks.spawn(async move {
            loop {
                let (caller, _) = listener.accept().await?;
                if !shared.refuse.load(Ordering::SeqCst) {
                    tokio::spawn(relay(caller, TcpStream::connect(&node).await?, shared.clone()));
                }
            }
        });
        Ok(Self {
            client: Client::with_config(&[address.to_string()], Default::default())?,
            faults,
            _listener: tasks,
        })
    }

    /// Runs `request`, and breaks its connection without a response once `is_applied` holds.
    async fn lose_response<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
        is_applied: impl AsyncFn() -> bool,
    ) -> Result<T, Error> {
        // Connects first, because the handshake needs responses.
        self.client.list(Filter::new()).into_vec().await?;
        self.faults.discard_responses.store(true, Ordering::SeqCst);
        let disconnect = async {
            while !is_applied().await {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            self.faults.disconnect.notify_waiters();
            self.faults.discard_responses.store(false, Ordering::SeqCst);
        };
        tokio::join!(request, disconnect).0
    }
}

async fn relay(
    mut caller: TcpStream,
    mut node: TcpStream,
    faults: Arc<Faults>,
) -> std::io::Result<()> {
    let ((mut from_caller, mut to_caller), (mut from_node, mut to_node)) =
        (caller.split(), node.split());
    let responses = async {
        let mut buffer = vec![0; 16 << 10];
        while let count @ 1.. = from_node.read(&mut buffer).await? {
            if !faults.discard_responses.load(Ordering::SeqCst) {
                to_caller.write_all(&buffer[..count]).await?;
            }
        }
        Ok(())
    };
    tokio::select! {
        biased;
        () = faults.disconnect.notified() => Ok(()),
        ended = responses => ended,
        ended = tokio::io::copy(&mut from_caller, &mut to_node) => ended.map(drop),
    }
}

#[tokio::test]
async fn client_works_again_soon_after_an_outage() -> Result<(), Error> {
    // The short form leaves time for a loaded machine.
    let (outage, limit) = if std::env::var_os("DTASK_LONG").is_some() { (70, 2) } else { (2, 5) };
    let (kit, _ran) = start(NEW_YEAR).await?;
    let proxy = Proxy::start(&kit).await?;
    proxy.client.submit(HALVE.with(2)).await?;
    proxy.faults.refuse.store(true, Ordering::SeqCst);
    proxy.faults.disconnect.notify_waiters();
    let restore = async {
        tokio::time::sleep(Duration::from_secs(outage)).await;
        proxy.faults.refuse.store(false, Ordering::SeqCst);
        Instant::now()
    };
    let submit = async { while proxy.client.submit(HALVE.with(2)).await.is_err() {} };
    let took = tokio::join!(restore, submit).0.elapsed();
    assert!(took < Duration::from_secs(limit), "{took:?}");
    Ok(())
}

#[tokio::test]
async fn request_whose_response_is_lost_is_applied_once() -> Result<(), Error> {
    let (kit, ran) = start(NEW_YEAR).await?;
    let (direct, proxy) = (kit.client(), Proxy::start(&kit).await?);
    let tasks = async || direct.list(Filter::new()).into_vec().await.expect("a list").len();
    let runs = async || direct.runs("hourly").into_vec().await.expect("a list").len();

    let batch = proxy.client.submit_many([2, 4].map(|n| HALVE.with(n)));
    let batch = proxy.lose_response(batch, async || tasks().await == 2).await?;
    assert!(batch.iter().all(|task| !task.created()), "the first request created them");
    assert_eq!((batch[1].result().await?, tasks().await), (2, 2));

    let single = proxy.client.submit(HALVE.with(6));
    let single = proxy.lose_response(single, async || tasks().await == 3).await?;
    assert_eq!((single.created(), single.result().await?, tasks().await), (false, 3, 3));

    direct.schedule("hourly", HALVE.with(2).every(HOUR)).await?;
    proxy.lose_response(proxy.client.trigger("hourly"), async || runs().await == 1).await?;
    direct.wait("hourly", None).await?;
    proxy.lose_response(proxy.client.retry("hourly", None), async || runs().await == 2).await?;
    kit.advance(HOUR / 2).await?;
    assert_eq!((runs().await, ran.try_iter().count()), (2, 5));

    let is_gone = async || direct.get("hourly").await.is_err();
    proxy.lose_response(proxy.client.delete("hourly"), is_gone).await
}

#[tokio::test]
async fn followed_log_resumes_without_repeating_text() -> Result<(), Error> {
    const TALK: Task<()> = Task::new("talk");
    let permits = Arc::new(Semaphore::new(1));
    let gate = permits.clone();
    let worker = Worker::new().handle(TALK, move |(), context: Context| {
        let gate = gate.clone();
        async move {
            for line in ["one €", "two", "three"] {
                gate.acquire().await?.forget();
                context.log(line).await;
            }
            Ok(())
        }
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let proxy = Proxy::start(&kit).await?;
    let task = kit.client().submit(TALK.with(())).await?;
    let mut log = proxy.client.follow_logs(task.id(), None);
    assert_eq!(log.next().await.transpose()?.as_deref(), Some("one €\n"));
    proxy.faults.disconnect.notify_waiters();
    permits.add_permits(1);
    assert_eq!(log.next().await.transpose()?.as_deref(), Some("two\n"));
    permits.add_permits(1);
    assert_eq!(log.into_vec().await?.concat(), "three\n");
    Ok(())
}

#[tokio::test]
async fn events_continue_after_a_lost_connection_or_report_a_gap() -> Result<(), Error> {
    let (kit, _ran) = start(NEW_YEAR).await?;
    let proxy = Proxy::start(&kit).await?;
    let mut events = proxy.client.events(Some("mail"), None).await?;
    proxy.faults.disconnect.notify_waiters();
    assert_eq!(events.next().await.transpose()?, Some(Event::Missed));
    let mut cursor = 0;
    for id in ["a", "b"] {
        let later = |queue| HALVE.with(2).queue(queue).delay(HOUR);
        kit.client().submit_many([later("other"), later("mail").id(id)]).await?;
        loop {
            let event = events.next().await.transpose()?;
            let Some(Event::Changed(change)) = event else { panic!("{event:?}") };
            assert!(change.queue == "mail" && change.cursor > cursor, "{change:?}");
            cursor = change.cursor;
            if change.task_id == id {
                break;
            }
        }
        proxy.faults.disconnect.notify_waiters();
    }
    Ok(())
}
