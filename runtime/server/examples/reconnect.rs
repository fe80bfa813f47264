//! Load test: 10,000 workers reconnect at once to the leader of a cluster with TLS. It fails unless
//! every worker gets a session and the leader keeps its leadership.
//!
//! `cargo build --release && cargo run --release -p dtask-server --example reconnect -- [WORKERS]`
//!
//! One process cannot complete handshakes as fast as 10,000 machines, so the load comes in three
//! phases: all workers send the same ClientHello at once, all connect fully as fast as the node
//! accepts them, and all disconnect at once. The HTTP/2 frames are handwritten; workers send
//! heartbeats but no pings.

#[cfg(not(madsim))]
fn main() -> anyhow::Result<()> {
    crowd::main()
}

#[cfg(madsim)]
fn main() {}

#[cfg(not(madsim))]
mod crowd {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use anyhow::{Context as _, Result, bail, ensure};
    use dtask_client::credentials::access::AccessFile;
    use dtask_client::credentials::keys;
    use dtask_client::credentials::node::CredentialSource;
    use dtask_proto::v1::cluster_service_client::ClusterServiceClient;
    use dtask_proto::v1::{self, leader_to_worker, worker_to_leader::Frame};
    use dtask_tests::cluster::Cluster;
    use dtask_tests::process::run_cli;
    use prost::Message as _;
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::runtime::Builder;
    use tokio::sync::Semaphore;
    use tokio::task::{JoinHandle, JoinSet};
    use tokio::time::{sleep, timeout};
    use tokio_rustls::TlsConnector;
    use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
    use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

    /// The time limit for one phase.
    const PHASE_TIMEOUT: Duration = Duration::from_secs(90);
    /// How long the leader is observed after each phase. It is longer than an election.
    const SETTLE_TIME: Duration = Duration::from_secs(2);
    const NODE: &str = "node.dtask.internal";

    struct WorkerSwarm {
        workers: u64,
        leader: String,
        token: String,
        tls: Arc<ClientConfig>,
        /// Limits the number of concurrent connection attempts.
        dials: Semaphore,
        /// Gains one permit for each worker that gets a session.
        welcomed: Semaphore,
    }

    pub(super) fn main() -> Result<()> {
        let workers: u64 = std::env::args().nth(1).map_or(Ok(10_000), |word| word.parse())?;
        let files = getrlimit(Resource::Nofile).maximum;
        ensure!(files.is_none_or(|it| it >= 2 * workers), "`ulimit -Hn` must be {}", 2 * workers);
        setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files })?;
        let (cluster, access, admin) = secured_cluster()?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(access.authority.as_bytes())?)?;
        let mut tls = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let watcher = Builder::new_current_thread().enable_all().build()?;
        let before = watcher.block_on(async {
            cluster_status(&mut connect(&admin, &cluster.address(1)).await?).await
        })?;
        let crowd = Arc::new(WorkerSwarm {
            leader: cluster.address(before.leader.context("nobody leads")? as usize),
            token: access.token,
            tls: Arc::new(tls),
            workers,
            dials: Semaphore::new(64),
            welcomed: Semaphore::new(0),
        });
        let mut leader = watcher.block_on(connect(&admin, &crowd.leader))?;
        let theirs = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut watch = |what: &str, phase| {
            println!("{workers} {what}");
            watcher.block_on(watch(&mut leader, before.term, phase))
        };
        watch("handshakes", theirs.spawn(crowd.clone().send_client_hellos()))?;
        let all = watch("sessions", theirs.spawn(crowd.clone().connect_all()))?;
        let end = async {
            drop(all);
            Ok(JoinSet::new())
        };
        watch("ends", theirs.spawn(end))?;
        println!("the leader has stayed, in at most {} MiB", cluster.memory_peak()? >> 20);
        Ok(())
    }

    fn secured_cluster() -> Result<(Cluster, AccessFile, dtask_client::ClientConfig)> {
        let mut cluster = Cluster::new(3)?;
        let [key, out] =
            ["key", "access"].map(|it| cluster.folder().join(it).display().to_string());
        keys::create_file(key.as_ref()).map_err(anyhow::Error::msg)?;
        let admin = dtask_client::ClientConfig::default()
            .with_credentials_from(&CredentialSource::Key(key.clone().into()));
        let admin = admin.map_err(anyhow::Error::msg)?;
        for id in cluster.ids() {
            cluster.options(id).args = vec!["--cluster-key".to_owned(), key.clone()];
        }
        cluster.start_all()?;
        let make =
            ["token", "create", "w", "--role", "worker", "--out", &out, "--cluster-key", &key];
        let (code, said) = run_cli(&cluster.servers(), &make)?;
        ensure!(code == 0, "{said}");
        Ok((cluster, AccessFile::read(out.as_ref()).map_err(anyhow::Error::msg)?, admin))
    }

    type Node = ClusterServiceClient<dtask_client::net::Channel>;

    async fn connect(admin: &dtask_client::ClientConfig, address: &str) -> Result<Node> {
        Ok(ClusterServiceClient::new(admin.connect(address).await?))
    }

    /// Queries the cluster status, which takes the same path as a heartbeat: a connection, the
    /// inbox and an event-loop iteration.
    async fn cluster_status(node: &mut Node) -> Result<v1::Cluster> {
        Ok(node.get_cluster(v1::GetClusterRequest {}).await?.into_inner())
    }

    /// The workers' connections. Dropping the set closes them.
    type WorkerConnections = JoinSet<Result<()>>;

    async fn watch(
        leader: &mut Node,
        term: u64,
        phase: JoinHandle<Result<WorkerConnections>>,
    ) -> Result<WorkerConnections> {
        let (begin, mut took, mut waits) = (Instant::now(), Duration::ZERO, Vec::new());
        while begin.elapsed() < took + SETTLE_TIME {
            let asked = Instant::now();
            let status = cluster_status(leader).await.context("the leader is silent")?;
            waits.push(asked.elapsed());
            let stays = status.term == term && status.leader == Some(status.node_id);
            ensure!(stays, "the leader is deposed; it answered in up to {:?}", waits.iter().max());
            ensure!(took < PHASE_TIMEOUT, "it does not end");
            sleep(Duration::from_millis(10)).await;
            took = if phase.is_finished() { took } else { begin.elapsed() };
        }
        waits.sort_unstable();
        let (median, longest) = (waits[waits.len() / 2], waits[waits.len() - 1]);
        println!(
            "  took {took:.1?}; the leader answered in {median:.1?}, at most in {longest:.1?}"
        );
        phase.await?
    }

    impl WorkerSwarm {
        /// Sends a ClientHello for each worker and waits for the first reply byte. This costs the
        /// node almost as much as a full handshake.
        async fn send_client_hellos(self: Arc<Self>) -> Result<WorkerConnections> {
            let mut words = Vec::new();
            ClientConnection::new(self.tls.clone(), NODE.try_into()?)?.write_tls(&mut words)?;
            let mut knocks = JoinSet::new();
            for _ in 0..self.workers {
                let (leader, words) = (self.leader.clone(), words.clone());
                knocks.spawn(timeout(Duration::from_secs(10), async move {
                    let mut stream = TcpStream::connect(leader).await?;
                    stream.write_all(&words).await?;
                    stream.read_u8().await
                }));
            }
            let answers = knocks.join_all().await;
            let answered = answers.iter().filter(|it| matches!(it, Ok(Ok(_)))).count();
            println!("  {answered} were answered within 10 s");
            Ok(JoinSet::new())
        }

        async fn connect_all(self: Arc<Self>) -> Result<WorkerConnections> {
            let mut all: WorkerConnections =
                (1..=self.workers).map(|it| self.clone().run_worker(it)).collect();
            tokio::select! {
                _ = self.welcomed.acquire_many(self.workers as u32) => Ok(all),
                ended = all.join_next() => bail!("a worker was sent away: {ended:?}"),
            }
        }

        /// Runs one worker's connection until it fails.
        async fn run_worker(self: Arc<Self>, instance: u64) -> Result<()> {
            let dials = self.dials.acquire().await?;
            let stream = TcpStream::connect(&self.leader).await?;
            stream.set_nodelay(true)?;
            let mut stream =
                TlsConnector::from(self.tls.clone()).connect(NODE.try_into()?, stream).await?;
            let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
            stream
                .write_all(&[preface, frame(SETTINGS, 0, &[]), self.hello(instance)].concat())
                .await?;
            drop(dials);
            let (mut session, mut every, mut seq) = (0, PHASE_TIMEOUT, 0);
            loop {
                let mut head = [0; 9];
                let Ok(first) = timeout(every, stream.read_u8()).await else {
                    seq += 1;
                    let beat = Frame::Heartbeat(v1::WorkerHeartbeat { seq, ..Default::default() });
                    stream.write_all(&message(session, beat)).await?;
                    continue;
                };
                stream.read_exact(&mut head[1..]).await?;
                let mut body = vec![0; u32::from_be_bytes([0, first?, head[1], head[2]]) as usize];
                stream.read_exact(&mut body).await?;
                match (head[3], head[4]) {
                    (DATA, _) if session == 0 => {
                        let text = v1::LeaderToWorker::decode(body.get(5..).unwrap_or_default())?;
                        let Some(leader_to_worker::Frame::Welcome(welcome)) = text.frame else {
                            bail!("{text:?}")
                        };
                        (session, every) =
                            (welcome.session, Duration::from_millis(welcome.heartbeat_ms));
                        self.welcomed.add_permits(1);
                    }
                    (SETTINGS, 0) => stream.write_all(&frame(SETTINGS, 1, &[])).await?,
                    (PING, 0) => stream.write_all(&frame(PING, 1, &body)).await?,
                    (HEADERS, flags) if flags & 1 == 1 => bail!("the session has ended"),
                    _ => {}
                }
            }
        }

        fn hello(&self, instance: u64) -> Vec<u8> {
            let headers = [
                (":method", "POST"),
                (":scheme", "http"),
                (":path", "/dtask.v1.WorkerService/Session"),
                ("content-type", "application/grpc"),
                ("authorization", &format!("Bearer {}", self.token)),
            ];
            let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
            let headers = headers.map(|(name, value)| [vec![0], text(name), text(value)].concat());
            let (name, kinds) = (format!("w{instance}"), vec!["resize".to_owned()]);
            let hello = v1::WorkerHello { name, instance, slots: 1, kinds, ..Default::default() };
            [frame(HEADERS, 4, &headers.concat()), message(0, Frame::Hello(hello))].concat()
        }
    }

    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;

    /// An HTTP/2 frame: DATA and HEADERS on stream 1, and others on stream 0.
    fn frame(kind: u8, flags: u8, body: &[u8]) -> Vec<u8> {
        let head = [kind, flags, 0, 0, 0, u8::from(kind <= HEADERS)];
        [&(body.len() as u32).to_be_bytes()[1..], &head, body].concat()
    }

    fn message(session: u64, text: Frame) -> Vec<u8> {
        let body = v1::WorkerToLeader { session, frame: Some(text) }.encode_to_vec();
        frame(DATA, 0, &[&[0], &(body.len() as u32).to_be_bytes()[..], &body].concat())
    }
}
