//! Creates a new cluster from a backup, or from the last survivor of a lost quorum, and adds the
//! newer changes that the history database has (P14).

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_core::consensus::SnapshotMeta;
use dtask_core::id::{ClusterId, NodeId};
use dtask_core::state::{Reconciler, State, UncommittedTail};
use dtask_core::time::Timestamp;
use dtask_history::restore_source::SurvivingHistory;
use dtask_proto::v1;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::backup::{self, Backup};
use super::probe::{PROBE_TIMEOUT, probe};
use super::restore_report::{RecoveryPoint, Restored};
use super::{HistoryChoice, auth};
use crate::storage;

/// The backup of a data directory's previous contents that a recovery leaves in it.
const RECOVERY_BACKUP: &str = "before-recovery.dtask";
/// How long a history database must see no writes before it is taken over.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// Turns the empty directory `data` into the only node of a new cluster with a backup's state.
pub async fn restore(
    client: &ClientConfig,
    backup: Backup,
    data: &Path,
    history: &HistoryChoice,
    now: Timestamp,
) -> Result<Restored, String> {
    if !storage::is_empty(data) {
        return Err(format!(
            "--data: {} is not empty; use an empty directory. If it contains {RECOVERY_BACKUP}, move that \
             backup elsewhere before you empty it",
            data.display()
        ));
    }
    check_owner(data)?;
    create_cluster(client, backup, data, history, now, None).await
}

/// Refuses another user's directory. Root would create files there that the node cannot open, and
/// would follow that user's links.
fn check_owner(data: &Path) -> Result<(), String> {
    match std::fs::metadata(data).map(|about| about.uid()) {
        Ok(owner) if owner != 0 && owner != rustix::process::geteuid().as_raw() => Err(format!(
            "--data: {} is owned by uid {owner}; run this command as that user, which should be \
             the user that runs the scheduler node",
            data.display()
        )),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Turns a stopped node's directory into the only node of a new cluster, with everything in its log
/// (P14.6). `lost` must list all other members.
pub async fn recover(
    client: &ClientConfig,
    data: &Path,
    lost: &[u64],
    history: &HistoryChoice,
    now: Timestamp,
) -> Result<Restored, String> {
    check_owner(data)?;
    let file = data.join(RECOVERY_BACKUP);
    if let Ok(earlier) = backup::read(&file)
        && earlier.head.cluster != backup::read_committed(data)?.1.head.cluster
    {
        let remedy = "restore that backup to repeat the earlier recovery, or move it elsewhere";
        return Err(format!("{} was left by an earlier recovery; {remedy}", file.display()));
    }
    let (own, backup, tail) = backup::take(data, &file)?;
    if let Some((address, found)) =
        running_members(client, &backup.state, backup.head.cluster).await?.pop()
    {
        let remedy = match found.leader {
            Some(_) => "it has a leader, so no recovery is needed. Restart this node instead",
            None => "restart this node if that restores a quorum, or else stop that node too",
        };
        return Err(format!("node {} is still running at {address}; {remedy}", found.node_id));
    }
    let others: Vec<NodeId> = backup.head.meta.members.ids().filter(|id| *id != own).collect();
    if others.is_empty() {
        return Err(format!(
            "node {own} is the only member of its cluster, so no recovery is needed; restart it \
             instead"
        ));
    }
    if let Some(missing) = others.iter().find(|id| !lost.contains(&id.0)) {
        let others: Vec<String> = others.iter().map(ToString::to_string).collect();
        let SnapshotMeta { index, term, .. } = backup.head.meta;
        return Err(format!(
            "--lost: node {missing} is a member and is not listed; the log of node {own} ends with \
             entry {index} of term {term}. If several nodes survive, recover from the one with the \
             highest term, then the highest entry. Recovery loses any data that only the other \
             nodes have, and tasks run twice if those nodes come back. Shut them down permanently, \
             then pass --lost {}",
            others.join(",")
        ));
    }
    let begun = create_cluster(client, backup, data, history, now, Some(tail)).await;
    begun
        .map_err(|why| format!("{why} (the node's data is saved in the backup {})", file.display()))
}

/// Writes the new cluster's data directory. The database is taken over last, and no node can start
/// before the restore is recorded there, so a failed restore can be repeated. If there is a `tail`,
/// the backup was taken from `data` itself.
async fn create_cluster(
    client: &ClientConfig,
    Backup { head, mut state }: Backup,
    data: &Path,
    history: &HistoryChoice,
    now: Timestamp,
    tail: Option<UncommittedTail>,
) -> Result<Restored, String> {
    let wrong = |error: Box<dyn std::error::Error>| format!("--history: {error}");
    let was_secured = !state.grants().is_empty();
    let mut point = RecoveryPoint { backup_at: state.at(), at: state.at() };
    let survivor = match history {
        HistoryChoice::Unspecified if state.history_epoch() != 0 => {
            return Err(
                "--history: pass the old cluster's history database to recover newer changes from \
                 it. A node without --history has it in history.db in its data directory. Pass \
                 --history none if the database is lost or this is a test restore"
                    .to_owned(),
            );
        }
        HistoryChoice::None | HistoryChoice::Unspecified => None,
        HistoryChoice::Sqlite(path) => Some(SurvivingHistory::sqlite(path)),
        HistoryChoice::Postgres(url) => Some(SurvivingHistory::postgres(url)),
    };
    let (mut reconciled, mut read) = (None, None);
    match survivor.transpose().map_err(|error| wrong(error.into()))? {
        Some(mut survivor) => {
            let seen = survivor.open(head.cluster, state.history_epoch()).await.map_err(wrong)?;
            if let Some((address, _)) = running_members(client, &state, seen.cluster).await?.pop() {
                return Err(format!(
                    "--history: the cluster that uses this database is still running at {address}; \
                     stop it, or pass --history none for a test restore"
                ));
            }
            if let Some(tail) = &tail
                && tail.is_contradicted(&survivor, &state).await.map_err(wrong)?
            {
                state = backup::read_committed(data)?.1.state;
                point.backup_at = state.at();
            }
            let position = survivor.position(seen).await.map_err(wrong)?;
            let recall = Reconciler::read(&survivor, position, state, now).await.map_err(wrong)?;
            point.at = recall.recovery_point();
            let (whole, told) =
                recall.finish(&point.note()).map_err(|error| wrong(error.into()))?;
            read = Some((survivor, seen, told.gap));
            (state, reconciled) = (whole, Some(told));
        }
        None => state.restore(now, &point.note()).map_err(|error| error.to_string())?,
    }
    let node = head.meta.next_node_id();
    let before = SnapshotMeta { index: state.applied_index(), ..head.meta };
    let half =
        storage::restore(data, tail.is_some(), node, &before, backup::snapshot_pieces(&mut state));
    let half = half.map_err(|error| error.to_string())?;
    if was_secured {
        let mark = data.join(auth::SECURED_MARKER);
        std::fs::write(&mark, "").map_err(|error| format!("{}: {error}", mark.display()))?;
    }
    let report = point.report(node, &state, reconciled);
    report.save(data)?;
    if let Some((mut survivor, seen, gap)) = read {
        tokio::time::sleep(QUIET_PERIOD).await;
        survivor.transfer(seen, half.cluster).await.map_err(wrong)?;
        survivor.record_restore(gap, now, &point.note()).await.map_err(wrong)?;
    }
    half.finish().map_err(|error| error.to_string())?;
    Ok(report)
}

/// The nodes of `cluster` that still respond at the members' addresses. Fails if a process listens
/// there without identifying itself, because it may be a frozen or secured node.
async fn running_members(
    client: &ClientConfig,
    state: &State,
    cluster: ClusterId,
) -> Result<Vec<(String, v1::Cluster)>, String> {
    let addresses = state.members().filter_map(|node| Some(state.addresses(node)?.0.to_owned()));
    let addresses: Vec<String> = addresses.collect();
    let mut found = probe(client, &addresses).await;
    for address in addresses.iter().filter(|it| found.iter().all(|(told, _)| told != *it)) {
        if let Ok(Ok(_)) = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await {
            return Err(format!(
                "cannot identify the process listening at {address}, the address of a member of \
                 the old cluster; stop that process, or pass --cluster-key FILE if the cluster is \
                 secured"
            ));
        }
    }
    found.retain(|(_, it)| it.cluster_id == format!("{:016x}", cluster.0));
    Ok(found)
}
