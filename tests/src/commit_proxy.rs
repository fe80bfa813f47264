//! A PostgreSQL proxy that drops a COMMIT or its response, so that the client cannot know the
//! outcome of its transaction.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};

use anyhow::Result;

/// Where the next COMMIT's connection is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutPoint {
    Never,
    /// Before the server receives the COMMIT.
    BeforeCommit,
    /// After the server has committed, before the client gets the response.
    BeforeResponse,
}

/// The proxy that cuts connections at a COMMIT. Its threads run until the process exits.
#[derive(Debug)]
pub struct CommitProxy {
    port: u16,
    plan: Arc<CutPlan>,
}

#[derive(Debug, Default)]
struct CutPlan {
    next: AtomicU8,
    cuts: AtomicU32,
}

impl CommitProxy {
    /// Listens on a free port and forwards to the local port `server`.
    pub fn start(server: u16) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let port = listener.local_addr()?.port();
        let plan = Arc::new(CutPlan::default());
        let shared = plan.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let plan = shared.clone();
                std::thread::spawn(move || {
                    if let Ok(server) = TcpStream::connect(("127.0.0.1", server)) {
                        // When one side closes, close the other.
                        let _ = relay(&client, &server, &plan);
                        let _ = client.shutdown(Shutdown::Both);
                        let _ = server.shutdown(Shutdown::Both);
                    }
                });
            }
        });
        Ok(Self { port, plan })
    }

    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Sets where the next COMMIT is cut.
    pub fn cut_next(&self, cut: CutPoint) {
        self.plan.next.store(cut as u8, Ordering::SeqCst);
    }

    pub fn cuts(&self) -> u32 {
        self.plan.cuts.load(Ordering::SeqCst)
    }
}

impl CutPlan {
    /// Returns the cut for this COMMIT, and resets it.
    fn take(&self) -> CutPoint {
        match self.next.swap(CutPoint::Never as u8, Ordering::SeqCst) {
            1 => CutPoint::BeforeCommit,
            2 => CutPoint::BeforeResponse,
            _ => CutPoint::Never,
        }
    }
}

/// Forwards bytes in both directions until one side closes or a COMMIT is cut. COMMIT is a simple
/// query (`Q`, length, text, NUL), which the driver sends in one write.
fn relay(client: &TcpStream, server: &TcpStream, plan: &CutPlan) -> std::io::Result<()> {
    let muted = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _ = forward_responses(server, client, &muted);
            let _ = client.shutdown(Shutdown::Both);
        });
        let asked = forward_requests(client, server, plan, &muted);
        if asked.is_err() {
            client.shutdown(Shutdown::Both)?;
        }
        // The server then closes the connection, which ends the other thread.
        server.shutdown(if asked.is_err() { Shutdown::Both } else { Shutdown::Write })?;
        asked
    })
}

fn forward_requests(
    mut client: &TcpStream,
    mut server: &TcpStream,
    plan: &CutPlan,
    muted: &AtomicBool,
) -> std::io::Result<()> {
    let mut piece = vec![0; 64 << 10];
    loop {
        let length = client.read(&mut piece)?;
        if length == 0 {
            return Ok(());
        }
        if piece[..length].ends_with(b"COMMIT\0") {
            match plan.take() {
                CutPoint::Never => {}
                CutPoint::BeforeCommit => {
                    plan.cuts.fetch_add(1, Ordering::SeqCst);
                    return Err(std::io::ErrorKind::ConnectionAborted.into());
                }
                CutPoint::BeforeResponse => {
                    plan.cuts.fetch_add(1, Ordering::SeqCst);
                    muted.store(true, Ordering::SeqCst);
                }
            }
        }
        server.write_all(&piece[..length])?;
    }
}

/// Forwards responses, and stops at the first one after `muted` is set.
fn forward_responses(
    mut server: &TcpStream,
    mut client: &TcpStream,
    muted: &AtomicBool,
) -> std::io::Result<()> {
    let mut piece = vec![0; 64 << 10];
    loop {
        let length = server.read(&mut piece)?;
        if length == 0 || muted.load(Ordering::SeqCst) {
            return Ok(());
        }
        client.write_all(&piece[..length])?;
    }
}
