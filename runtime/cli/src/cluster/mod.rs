//! `dtask cluster …`.

pub(super) mod admin;
mod backup;
mod doctor;
pub(super) mod token;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use dtask_core::client::Repeat;
use dtask_proto::v1;
use dtask_runtime::door::identity::Identity;
use dtask_runtime::door::keys;
use tokio::time::timeout;

use super::calls::Calls;
use super::fail::{Failure, code};
use super::show::out::{self, Out};
use super::show::tables;
use super::task::options;
use doctor::Finding;

/// How long the leader may take to answer: a frozen one leads on, by others' word, until they elect
/// another.
const LEADER_WAIT: Duration = Duration::from_secs(1);
/// How long a change of the membership may take: the leader may first have to hand on.
const CHANGE_MAX: Duration = Duration::from_secs(10);

/// `dtask cluster …`
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Make the key that closes a cluster; give it to every scheduler, and to nobody else
    #[command(after_help = "Example:\n  dtask cluster key /etc/dtask/cluster.key")]
    Key {
        /// Where; a file that is there is left as it is
        file: PathBuf,
    },
    /// Print the certificates by which others know this cluster's nodes (for browsers, curl, gRPC)
    #[command(after_help = "Example:\n  dtask cluster ca --access ops.access > dtask-ca.pem")]
    Ca,
    /// Show nodes, leader and progress; exit code 4 when something is wrong
    #[command(
        after_help = "Example:\n  dtask cluster status --server 127.0.0.1:7101,127.0.0.1:7102"
    )]
    Status,
    /// Let nothing start and nothing fire, anywhere; what runs goes on
    #[command(after_help = "Example:\n  dtask cluster pause --note 'we move the database'")]
    Pause {
        /// Why, for people
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
    },
    /// Let a paused cluster go on
    #[command(
        after_help = "Examples:\n  dtask cluster resume\n  dtask cluster resume --missed skip"
    )]
    Resume {
        /// What becomes of the fire times that have passed: run as each schedule's --misfire says, or skip
        #[arg(long, value_name = "RULE", default_value = "run")]
        missed: String,
    },
    /// Say what is wrong and which command mends it; exit code 4 when something is
    #[command(after_help = "Example:\n  dtask cluster doctor")]
    Doctor,
    /// Print what a further machine needs to join
    #[command(after_help = "Example:\n  dtask cluster add")]
    Add,
    /// Remove a node, dead or alive; it may be switched off when this ends
    #[command(
        after_help = "Example (a machine is lost, another takes its place):\n  dtask cluster remove 3\n  dtask cluster add"
    )]
    Remove {
        /// Its number
        #[arg(value_name = "N")]
        id: u64,
    },
    /// Let another node lead, before a machine is taken down
    #[command(after_help = "Example:\n  dtask cluster transfer 2")]
    Transfer {
        /// Its number; without it the leader chooses
        #[arg(value_name = "N")]
        id: Option<u64>,
    },
    /// Take a backup: everything that was agreed before, in one file
    #[command(
        after_help = "Examples:\n  dtask cluster backup nightly.dtask\n  dtask cluster backup last.dtask --data /var/lib/dtask   (of a stopped node, when no majority is left)"
    )]
    Backup {
        /// Where; a file that is there is replaced once the new one is whole
        file: PathBuf,
        /// Take it of this directory, whose node does not run
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
    },
    /// Read a backup, all of it, and show what is in it
    #[command(after_help = "Example:\n  dtask cluster verify nightly.dtask")]
    Verify {
        /// The backup
        file: PathBuf,
    },
    /// Begin a cluster with a backup, in an empty directory
    #[command(
        after_help = "Example:\n  dtask cluster restore nightly.dtask --data /var/lib/dtask --history postgres://dtask@db/dtask"
    )]
    Restore {
        /// The backup
        file: PathBuf,
        /// Where
        #[command(flatten)]
        anew: backup::Anew,
    },
    /// Begin a cluster with what a stopped node holds, when no majority is left
    #[command(
        after_help = "Example:\n  dtask cluster recover --data /var/lib/dtask --lost 2,3 --history postgres://dtask@db/dtask"
    )]
    Recover {
        /// All other members: none of them starts with its directory again
        #[arg(long, value_name = "N", value_delimiter = ',')]
        lost: Vec<u64>,
        /// Where
        #[command(flatten)]
        anew: backup::Anew,
    },
    /// Say how many nodes are to vote; those that join take free seats by themselves
    #[command(
        after_help = "Example:\n  dtask cluster seats 5\n\nThree bear the loss of one machine, five of two; an even number bears no more than the odd one below it."
    )]
    Seats {
        /// How many, from 1 to 7
        seats: u32,
    },
}

impl ClusterCommand {
    /// Runs it.
    ///
    /// # Errors
    /// Nobody answers; or somebody does, and says that something is wrong.
    pub(crate) async fn run(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
        match self {
            Self::Status => show(calls, out).await,
            Self::Doctor => diagnose(calls, out).await,
            Self::Add => {
                let cluster = from_leader(calls).await?;
                out.show(&cluster, invitation)
            }
            Self::Ca => authority(),
            Self::Key { file } => make_key(file),
            Self::Pause { note } => {
                let request = v1::PauseClusterRequest { note: note.clone() };
                let paused = calls.call(Repeat::SameId, async |mut to| {
                    to.cluster.pause_cluster(request.clone()).await
                });
                held(out, &paused.await?)
            }
            Self::Resume { missed } => {
                let missed = options::word::<v1::Missed>("missed", Some(missed))?;
                let resumed = calls.call(Repeat::SameId, async |mut to| {
                    to.cluster.resume_cluster(v1::ResumeClusterRequest { missed }).await
                });
                held(out, &resumed.await?)
            }
            Self::Backup { file, data: None } => backup::of_cluster(calls, file).await,
            Self::Backup { file, data: Some(data) } => backup::of_directory(data, file),
            Self::Verify { file } => backup::verify(file),
            Self::Restore { file, anew } => anew.restore(file).await,
            Self::Recover { lost, anew } => anew.recover(lost).await,
            Self::Remove { id } => {
                let request = v1::RemoveNodeRequest { id: *id };
                let removed = calls.call_that_waits(CHANGE_MAX, Repeat::SameId, async |mut to| {
                    to.cluster.remove_node(request).await
                });
                let cluster = removed.await?;
                out.show(&cluster, |cluster| {
                    format!("node {id} is removed and may be switched off; {}", voters(cluster))
                })
            }
            Self::Transfer { id } => {
                let request = v1::TransferLeaderRequest { id: *id };
                let moved = calls.call_that_waits(CHANGE_MAX, Repeat::SameId, async |mut to| {
                    to.cluster.transfer_leader(request).await
                });
                let cluster = moved.await?;
                out.show(&cluster, |cluster| match cluster.leader {
                    Some(leader) => format!("node {leader} leads"),
                    None => "another node leads".to_owned(),
                })
            }
            Self::Seats { seats } => {
                let request = v1::SetSeatsRequest { seats: *seats };
                let set =
                    calls.call(Repeat::SameId, async |mut to| to.cluster.set_seats(request).await);
                out.show(&set.await?, voters)
            }
        }
    }
}

fn held(out: &Out, cluster: &v1::Cluster) -> Result<(), Failure> {
    out.show(cluster, |cluster| tables::held("the cluster", cluster.paused.as_ref()))
}

/// Who votes, and who may be missed.
fn voters(cluster: &v1::Cluster) -> String {
    let learner = |node: &&v1::Node| node.role() == v1::Role::Learner;
    let learners = cluster.nodes.iter().filter(learner).count();
    let vote = cluster.nodes.len() - learners;
    let waits = match learners {
        0 => String::new(),
        learners => format!(", {learners} learn"),
    };
    format!("{vote} of {} seats vote{waits}", cluster.seats)
}

/// What to type on a machine that is to join.
fn invitation(cluster: &v1::Cluster) -> String {
    let known = cluster.nodes.iter().filter(|node| !node.grpc.is_empty());
    let join: Vec<&str> = known.map(|node| &*node.grpc).collect();
    let key = if cluster.closed { " \\\n    --cluster-key cluster.key" } else { "" };
    format!(
        "on the new machine, with an empty directory{}:\n\n  dtask serve --data DIR --grpc HOST:7100 --http HOST:7180{key} \\\n    \
         --join {}\n\nHOST is the address by which the others reach it. Add the --history of the others. It learns what \
         there is, and votes as soon as a seat is free ({}).",
        if cluster.closed { " and the cluster's key (or a --node-cert of its own)" } else { "" },
        join.join(","),
        voters(cluster),
    )
}

/// Makes a cluster's key.
///
/// # Errors
/// The file is there, or cannot be written.
pub(crate) fn make_key(file: &Path) -> Result<(), Failure> {
    keys::make(file).map_err(Failure::usage)?;
    let file = file.display();
    out::note(&format!(
        "{file} closes a cluster: copy it to every scheduler, start each with --cluster-key {file}, and \
         let nobody else read it"
    ));
    Ok(())
}

fn authority() -> Result<(), Failure> {
    let authority = Identity::authority().ok_or_else(|| {
        Failure::usage("this command knows no cluster's certificates")
            .hint("name --access FILE or --cluster-key FILE")
    })?;
    out::raw(authority.as_bytes())
}

/// The cluster as its leader sees it, if that can be reached: it alone knows who is alive.
async fn from_leader(calls: &Calls) -> Result<v1::Cluster, Failure> {
    let cluster = status(calls).await?;
    if calls.answered_by().is_some_and(|at| dtask_runtime::net::socket_of(&at).is_some()) {
        out::note(
            "note: through its socket one node tells what it knows; only a leader knows who is alive",
        );
        return Ok(cluster);
    }
    if cluster.leader.is_some_and(|leader| leader != cluster.node_id)
        && let Some(address) = leader_address(&cluster)
        && let Ok(Ok(told)) = timeout(LEADER_WAIT, status(&Calls::new(&[address]))).await
        && told.cluster_id == cluster.cluster_id
    {
        return Ok(told);
    }
    Ok(cluster)
}

/// Shows how the cluster is; fails when it is not well.
async fn show(calls: &Calls, out: &Out) -> Result<(), Failure> {
    let cluster = from_leader(calls).await?;
    out.show(&cluster, tables::cluster)?;
    match doctor::findings(&cluster).into_iter().find(|finding| finding.is_grave) {
        Some(Finding { what, remedy, .. }) => {
            let why = format!("the cluster is degraded: {what}");
            Err(Failure { hint: remedy, ..Failure::new(code::REFUSED, why) })
        }
        None => Ok(()),
    }
}

/// Says all that is wrong, and what mends it.
async fn diagnose(calls: &Calls, out: &Out) -> Result<(), Failure> {
    let mut cluster = from_leader(calls).await?;
    // Of its certificates, its links, its disk, and whether it has stopped serving, each node knows by itself.
    let mut troubles = Vec::new();
    for node in cluster.nodes.iter_mut().filter(|node| node.alive == Some(true)) {
        let own = Calls::new(std::slice::from_ref(&node.grpc));
        if node.id != cluster.node_id
            && let Ok(Ok(told)) = timeout(LEADER_WAIT, status(&own)).await
        {
            node.diverged |= told.nodes.iter().any(|own| own.id == node.id && own.diverged);
            troubles.extend(told.troubles.into_iter().map(|trouble| (node.id, trouble)));
        }
    }
    let own = cluster.troubles.drain(..).map(|trouble| (cluster.node_id, trouble));
    let all = own.chain(troubles).map(|(id, trouble)| format!("node {id} says: {trouble}"));
    cluster.troubles = all.collect();
    let findings = doctor::findings(&cluster);
    out.show(&cluster, |_| match findings.is_empty() {
        true => "nothing is wrong".to_owned(),
        false => {
            let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
            lines.join("\n")
        }
    })?;
    if findings.is_empty() { Ok(()) } else { Err(Failure::quiet(code::REFUSED)) }
}

/// Says below a list of what is to come that nothing of it will, while the cluster is paused.
pub(super) async fn say_paused(calls: &Calls, out: &Out) {
    if !out.is_table() {
        return;
    }
    if let Ok(v1::Cluster { paused: Some(pause), .. }) = status(calls).await {
        let held = tables::held("the cluster", Some(&pause));
        out::note(&format!("note: {held}: nothing fires before `dtask cluster resume`"));
    }
}

async fn status(calls: &Calls) -> Result<v1::Cluster, Failure> {
    calls
        .call(Repeat::Read, async |mut to| to.cluster.get_cluster(v1::GetClusterRequest {}).await)
        .await
}

fn leader_address(cluster: &v1::Cluster) -> Option<String> {
    let leader = cluster.nodes.iter().find(|node| Some(node.id) == cluster.leader)?;
    Some(leader.grpc.clone()).filter(|address| !address.is_empty())
}
