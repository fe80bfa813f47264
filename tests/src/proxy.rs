//! A TCP proxy that injects faults: latency, low bandwidth, loss, stalls in either direction, and
//! resets.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The most bytes that one read forwards.
const CHUNK: usize = 16 << 10;
/// The most chunks in transit in one direction.
const CHUNKS_MAX: usize = 256;

/// The direction of traffic on a proxied connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyDirection {
    ToServer,
    ToClient,
}

/// The faults that apply to one direction.
#[derive(Debug, Default)]
struct DirectionFaults {
    delay_us: AtomicU64,
    jitter_us: AtomicU64,
    bytes_per_s: AtomicU64,
    loss_permille: AtomicU64,
    silent: AtomicBool,
}

/// A listening proxy; it and its connections end when dropped.
#[derive(Debug)]
pub struct Proxy {
    address: String,
    lines: Arc<ProxyState>,
    listener: JoinHandle<()>,
}

#[derive(Debug)]
struct ProxyState {
    to_server: DirectionFaults,
    to_client: DirectionFaults,
    /// Incremented to reset every open connection.
    resets: watch::Sender<u64>,
    /// Incremented to reset only the server side of every connection, without telling the client.
    halves: watch::Sender<u64>,
    open: Mutex<Vec<JoinHandle<()>>>,
}

impl Proxy {
    /// Listens on loopback for `target`, a `host:port`.
    pub fn new(runtime: &Handle, port: u16, target: String) -> Result<Self> {
        let listener = std::net::TcpListener::bind(("127.0.0.1", port))?;
        listener.set_nonblocking(true)?;
        let lines = Arc::new(ProxyState {
            to_server: DirectionFaults::default(),
            to_client: DirectionFaults::default(),
            resets: watch::channel(0).0,
            halves: watch::channel(0).0,
            open: Mutex::new(Vec::new()),
        });
        let (address, shared) = (listener.local_addr()?.to_string(), lines.clone());
        let listener = runtime.spawn(async move {
            let Ok(listener) = TcpListener::from_std(listener) else { return };
            while let Ok((near, _)) = listener.accept().await {
                let line = tokio::spawn(line(near, target.clone(), shared.clone()));
                let mut open = shared.open.lock().unwrap_or_else(PoisonError::into_inner);
                open.retain(|other| !other.is_finished());
                open.push(line);
            }
        });
        Ok(Self { address, lines, listener })
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    fn faults(&self, way: ProxyDirection) -> &DirectionFaults {
        match way {
            ProxyDirection::ToServer => &self.lines.to_server,
            ProxyDirection::ToClient => &self.lines.to_client,
        }
    }

    /// Every chunk takes this long, and up to `jitter` longer, in each direction.
    pub fn delay(&self, delay: Duration, jitter: Duration) {
        for way in [ProxyDirection::ToServer, ProxyDirection::ToClient] {
            self.faults(way).delay_us.store(delay.as_micros() as u64, Ordering::Relaxed);
            self.faults(way).jitter_us.store(jitter.as_micros() as u64, Ordering::Relaxed);
        }
    }

    /// Delays `permille` of the chunks by 200 ms, like a TCP retransmission. Later chunks wait
    /// behind them.
    pub fn lose(&self, permille: u64) {
        for way in [ProxyDirection::ToServer, ProxyDirection::ToClient] {
            self.faults(way).loss_permille.store(permille, Ordering::Relaxed);
        }
    }

    /// Limits the bandwidth in each direction. Zero means no limit.
    pub fn limit_bandwidth(&self, bytes_per_s: u64) {
        for way in [ProxyDirection::ToServer, ProxyDirection::ToClient] {
            self.faults(way).bytes_per_s.store(bytes_per_s, Ordering::Relaxed);
        }
    }

    /// Stalls or resumes one direction. Connections stay open.
    pub fn silence(&self, way: ProxyDirection, silent: bool) {
        self.faults(way).silent.store(silent, Ordering::Relaxed);
    }

    /// Resets both sides of every connection, and drops the bytes in transit.
    pub fn reset(&self) {
        self.lines.resets.send_modify(|count| *count += 1);
    }

    /// Resets the server side of every connection, which leaves the client's side half-open.
    pub fn half_open(&self) {
        self.lines.halves.send_modify(|count| *count += 1);
    }

    /// Removes all faults from open and future connections.
    pub fn heal(&self) {
        self.delay(Duration::ZERO, Duration::ZERO);
        self.lose(0);
        self.limit_bandwidth(0);
        self.silence(ProxyDirection::ToServer, false);
        self.silence(ProxyDirection::ToClient, false);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.listener.abort();
        let mut open = self.lines.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.drain(..).for_each(|line| line.abort());
    }
}

/// Proxies one connection until a side closes it or it is reset.
async fn line(near: TcpStream, target: String, lines: Arc<ProxyState>) {
    let (mut resets, mut halves) = (lines.resets.subscribe(), lines.halves.subscribe());
    let Ok(far) = TcpStream::connect(&target).await else { return };
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let (mut near_read, mut near_write) = near.into_split();
    let (mut far_read, mut far_write) = far.into_split();
    tokio::select! {
        biased;
        _ = resets.changed() => {}
        _ = halves.changed() => {
            reset_on_close(&far_read);
            drop((far_read, far_write));
            let _ = resets.changed().await;
            reset_on_close(&near_read);
            return;
        }
        _ = async {
            let there = pump(&mut near_read, &mut far_write, &lines.to_server);
            let back = pump(&mut far_read, &mut near_write, &lines.to_client);
            tokio::join!(there, back)
        } => return,
    }
    reset_on_close(&near_read);
    reset_on_close(&far_read);
}

/// Makes closing this socket send a reset and drop unsent data.
fn reset_on_close(end: &OwnedReadHalf) {
    let _ = end.as_ref().set_zero_linger();
}

/// Forwards one direction until its source closes or a write fails.
async fn pump(from: &mut OwnedReadHalf, to: &mut OwnedWriteHalf, faults: &DirectionFaults) {
    let (sender, mut chunks) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let mut chance = Xorshift(0x9e37_79b9_7f4a_7c15 ^ u64::from(std::process::id()));
    let read = async move {
        let mut due = Instant::now();
        loop {
            let mut chunk = vec![0; CHUNK];
            let Ok(len) = from.read(&mut chunk).await else { break };
            if len == 0 {
                break;
            }
            chunk.truncate(len);
            // In order: a chunk never overtakes the one before it.
            due = due.max(Instant::now() + faults.transit_time(&mut chance));
            if sender.send((due, chunk)).await.is_err() {
                break;
            }
        }
    };
    let write = async move {
        while let Some((due, chunk)) = chunks.recv().await {
            tokio::time::sleep_until(due).await;
            while faults.silent.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let rate = faults.bytes_per_s.load(Ordering::Relaxed);
            if let Some(us) = (chunk.len() as u64 * 1_000_000).checked_div(rate) {
                tokio::time::sleep(Duration::from_micros(us)).await;
            }
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}

impl DirectionFaults {
    fn transit_time(&self, chance: &mut Xorshift) -> Duration {
        let jitter = self.jitter_us.load(Ordering::Relaxed);
        let mut us = self.delay_us.load(Ordering::Relaxed) + chance.below(jitter + 1);
        if chance.below(1_000) < self.loss_permille.load(Ordering::Relaxed) {
            us += 200_000;
        }
        Duration::from_micros(us)
    }
}

/// A xorshift generator, which is enough for jitter.
struct Xorshift(u64);

impl Xorshift {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}
