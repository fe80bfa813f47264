//! Measures the log store: `cargo run --release -p dtask-server --example log -- [DIRECTORY]`.
//!
//! For each entry size it writes one entry at a time, waiting for each fsync, and then with 64 in
//! flight, like a busy leader. The last column is the mean time per write.

#[cfg(madsim)]
fn main() {}

#[cfg(not(madsim))]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = match std::env::args().nth(1) {
        Some(path) => tempfile::tempdir_in(path)?,
        None => tempfile::tempdir()?,
    };
    println!("{:>9} {:>9} {:>12} {:>12}", "bytes", "under way", "writes/s", "us a write");
    for size in [1 << 10, 16 << 10, 64 << 10] {
        for in_flight in [1, 64] {
            let path = directory.path().join(format!("{size}-{in_flight}"));
            measure(&path, size, in_flight)?;
        }
    }
    Ok(())
}

#[cfg(not(madsim))]
fn measure(
    path: &std::path::Path,
    size: usize,
    in_flight: u64,
) -> Result<(), Box<dyn std::error::Error>> {
    use std::time::{Duration, Instant};

    use dtask_core::consensus::{HardState, LogEntry};
    use dtask_core::id::NodeId;
    use dtask_core::log::Persist;
    use dtask_server::ports::Disk as _;
    use dtask_server::storage::{RaftLogOptions, open};

    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut log = open(path, &RaftLogOptions::new(NodeId(1), Vec::new()), |_| ())?;
    let data = bytes::Bytes::from(vec![7; size]);
    let began = Instant::now();
    let (mut sent, mut durable) = (0, 0);
    while began.elapsed() < Duration::from_secs(2) {
        while sent < durable + in_flight {
            sent += 1;
            let entry = LogEntry { index: sent, term: 1, conf_change: false, data: data.clone() };
            log.store.persist(Persist {
                n: sent,
                hard_state: HardState { term: 1, vote: 1, commit: sent - 1 },
                entries: vec![entry],
                metadata: None,
            });
        }
        runtime.block_on(log.durable.changed())?;
        durable = *log.durable.borrow_and_update();
    }
    let seconds = began.elapsed().as_secs_f64();
    let rate = durable as f64 / seconds;
    println!("{size:>9} {in_flight:>9} {rate:>12.0} {:>12.1}", 1e6 / rate);
    drop(log);
    std::fs::remove_dir_all(path)?;
    Ok(())
}
