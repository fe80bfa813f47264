//! Samples the resources of the soak test's cluster, and checks that they level off.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::postgres::Postgres;

/// History and deduplicated ids accumulate for an hour, and the next sweep follows within minutes.
const SETTLED: Duration = Duration::from_secs(70 * 60);
/// The peak of the later half of the settled time may exceed that of the earlier half by this
/// factor. Something that has grown steadily from zero exceeds it by 26%.
const TOLERANCE: f64 = 1.1;
/// A fault can leave a few more connections open at the time of a sample.
const SPARE_FILES: u64 = 8;
/// The number of periods whose peaks `table` shows.
const COLUMNS: usize = 8;

/// The values of each resource, with their times.
#[derive(Default)]
pub(super) struct Samples(BTreeMap<String, Vec<(Duration, u64)>>);

impl Samples {
    pub(super) fn take(&mut self, at: Duration, cluster: &Cluster, pg: &Postgres) -> Result<()> {
        let mut add = |name: String, value| self.0.entry(name).or_default().push((at, value));
        let mut processes = vec![("worker 1".to_owned(), cluster.worker_pid(1)?)];
        for id in cluster.ids() {
            processes.push((format!("node {id}"), cluster.pid(id)?));
            add(format!("node {id}: data KiB"), bytes_under(&cluster.data(id)) >> 10);
        }
        for (name, pid) in processes {
            let folder = Path::new("/proc").join(pid.as_raw_nonzero().to_string());
            let status = std::fs::read_to_string(folder.join("status"))?;
            let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
            let kib = line.and_then(|line| line.split_whitespace().next());
            let kib = kib.with_context(|| format!("{name} has exited"))?;
            add(format!("{name}: memory KiB"), kib.parse()?);
            add(format!("{name}: open files"), folder.join("fd").read_dir()?.count() as u64);
        }
        for (name, sql) in [
            ("database: KiB", "SELECT pg_database_size('dtask') / 1024"),
            ("database: tasks", "SELECT count(*) FROM tasks"),
            ("database: attempts", "SELECT count(*) FROM execution_logs"),
            ("database: runs", "SELECT count(*) FROM runs"),
            ("database: journal rows", "SELECT count(*) FROM dtask_journal"),
        ] {
            add(name.to_owned(), pg.psql("dtask", sql)?.parse()?);
        }
        Ok(())
    }

    /// One line for each resource, with its peaks in equal periods.
    pub(super) fn table(&self) -> String {
        let lines = self.0.iter().map(|(name, samples)| {
            let periods = samples.chunks(samples.len().div_ceil(COLUMNS));
            let peaks = periods.map(|it| format!("{:>9}", peak(it)));
            format!("{name:24}{}", String::from_iter(peaks))
        });
        Vec::from_iter(lines).join("\n")
    }

    pub(super) fn check_leveled_off(&self) -> Result<()> {
        let growing = self.0.iter().filter(|(name, samples)| {
            let settled = &samples[samples.partition_point(|(at, _)| *at < SETTLED)..];
            let (earlier, later) = settled.split_at(settled.len() / 2);
            let spare = if name.ends_with("open files") { SPARE_FILES } else { 0 };
            peak(later) > (peak(earlier) as f64 * TOLERANCE) as u64 + spare
        });
        let growing = Vec::from_iter(growing.map(|(name, _)| name));
        ensure!(growing.is_empty(), "still growing: {growing:?}");
        Ok(())
    }
}

fn peak(samples: &[(Duration, u64)]) -> u64 {
    samples.iter().map(|(_, value)| *value).max().unwrap_or(0)
}

/// The size of a file or directory. A file that the node deletes meanwhile counts as empty.
fn bytes_under(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|it| bytes_under(&it.path())).sum(),
        Err(_) => path.metadata().map_or(0, |it| it.len()),
    }
}

#[test]
fn steady_growth_is_refused_and_a_sawtooth_is_not() {
    let check = |value: fn(u64) -> u64| {
        let samples = (1..=120).map(|minute| (Duration::from_secs(60 * minute), value(minute)));
        Samples([("memory".to_owned(), samples.collect())].into()).check_leveled_off()
    };
    assert!(check(|minute| 1_000 + 50 * minute).is_err());
    assert!(check(|minute| 50 * minute.min(62) + 100 * (minute % 9)).is_ok());
}
