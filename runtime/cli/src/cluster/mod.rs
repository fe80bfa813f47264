//! The `dtask cluster` commands.

pub(super) mod admin;
mod backup;
mod doctor;
mod limit;
mod queue_counts;
mod sessions;
mod settings;
pub(super) mod token;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use dtask_client::credentials::keys;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1;
use tokio::time::timeout;

use doctor::ClusterProblem;

use super::client::Client;
use super::failure::{Failure, code};
use super::show::out::{self, Printer};
use super::show::tables;
use super::task::parse;

/// The time limit for a status request to a specific node. The other nodes report a frozen node as
/// the leader until they elect a new one.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for a membership change, which may need a leadership transfer first.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(10);

/// `dtask cluster …`
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Generate a cluster key, which enables TLS and authentication
    ///
    /// Copy the file to every scheduler node and start each node with --cluster-key. Anyone who can
    /// read the key has administrator access, so give workers and clients access tokens instead.
    #[command(after_help = "Examples:\n  dtask cluster key /etc/dtask/cluster.key")]
    Key {
        /// Key file to create; an existing file is never overwritten
        file: PathBuf,
    },
    /// Print the cluster's CA certificates in PEM format, for browsers, curl and gRPC clients
    ///
    /// Requires --access or --cluster-key.
    #[command(after_help = "Examples:\n  dtask cluster ca --access ops.access > dtask-ca.pem")]
    Ca,
    /// Show the leader, the nodes and replication progress; exit with status 4 if degraded
    ///
    /// In the table of nodes, ALIVE shows whether the leader has recently heard from the node,
    /// MATCH is the last Raft log index known to be replicated to it, and CLOCK is the offset of
    /// its clock from the voters' median. VERSION is the last known version of DTask. The history
    /// backlog is the number of changes not yet written to the history database.
    #[command(after_help = "Examples:\n  dtask cluster status\n  \
        dtask cluster status --server 10.0.0.1:7100,10.0.0.2:7100")]
    Status,
    /// Pause the whole cluster: no schedule fires and no new attempt starts
    ///
    /// Running attempts continue, and the cluster still accepts new tasks.
    #[command(after_help = "Examples:\n  dtask cluster pause --note 'database migration'")]
    Pause {
        /// Reason for the pause, shown by `dtask cluster status`
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        note: String,
    },
    /// Resume a paused cluster
    #[command(
        after_help = "Examples:\n  dtask cluster resume\n  dtask cluster resume --missed skip"
    )]
    Resume {
        /// How to handle fire times that passed during the pause: `run` applies each schedule's
        /// --misfire policy, and `skip` skips them all
        #[arg(long, value_name = "RULE", default_value = "run")]
        missed: String,
    },
    /// Diagnose cluster problems and suggest fixes; exit with status 4 if there are any
    ///
    /// Checks the scheduler nodes, the quorum, the history database and the single sign-on
    /// providers. A missing default retention or default notification is a warning, which does not
    /// affect the exit status. For failing or delayed tasks, use `dtask troubles`.
    #[command(after_help = "Examples:\n  dtask cluster doctor")]
    Doctor,
    /// Print the command that joins a new node to the cluster
    ///
    /// The cluster does not change until you run the printed command on the new machine.
    #[command(after_help = "Examples:\n  dtask cluster add")]
    Add,
    /// Permanently remove a node from the cluster, whether or not it is running
    ///
    /// You can shut the node down as soon as this command returns. The removal is refused if it
    /// would leave the cluster without a quorum. To replace the node, run `dtask cluster add` next.
    #[command(after_help = "Examples:\n  dtask cluster remove 3")]
    Remove {
        /// Node id, as listed by `dtask cluster status`
        #[arg(value_name = "N")]
        id: u64,
    },
    /// Transfer leadership to another node, for example before maintenance
    #[command(after_help = "Examples:\n  dtask cluster transfer\n  dtask cluster transfer 2")]
    Transfer {
        /// Node id of the new leader [default: chosen by the current leader]
        #[arg(value_name = "N")]
        id: Option<u64>,
    },
    /// Back up the cluster's replicated state to a file
    ///
    /// The backup includes everything committed before the command started. It holds task payloads
    /// unencrypted, and includes neither the cluster key nor the history database.
    #[command(after_help = "Examples:\n  dtask cluster backup nightly.dtask\n  \
        dtask cluster backup last.dtask --data /var/lib/dtask")]
    Backup {
        /// File to write; an existing file is replaced only after the new backup is complete
        file: PathBuf,
        /// Back up this data directory of a stopped node instead of the running cluster
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
    },
    /// Check the integrity of a backup file and print a summary of its contents
    #[command(after_help = "Examples:\n  dtask cluster verify nightly.dtask")]
    Verify {
        /// Backup file to check
        file: PathBuf,
    },
    /// Restore a backup into an empty data directory, as the first node of a new cluster
    ///
    /// Stop every node of the old cluster first, or tasks will run twice. The new cluster starts
    /// paused. See docs/operations/backup-restore.md for the full procedure.
    #[command(after_help = "Examples:\n  \
        dtask cluster restore nightly.dtask --data /var/lib/dtask --history postgres://db/dtask\n  \
        dtask cluster restore nightly.dtask --data rehearsal --history none")]
    Restore {
        /// Backup file to restore
        file: PathBuf,
        #[command(flatten)]
        target: backup::RestoreArgs,
    },
    /// Rebuild a cluster from one surviving node after a permanent loss of quorum
    ///
    /// Stop all surviving nodes, and run this command without --lost on each to see where its Raft
    /// log ends. Recover the node with the highest term and, among those, the highest entry. The
    /// new cluster starts paused. See docs/operations/backup-restore.md for the full procedure.
    #[command(after_help = "Examples:\n  dtask cluster recover --data /var/lib/dtask\n  \
        dtask cluster recover --data /var/lib/dtask --lost 2,3 --history postgres://db/dtask")]
    Recover {
        /// Ids of all other nodes, separated by commas; never start them with their old data
        /// directories again
        #[arg(long, value_name = "N", value_delimiter = ',')]
        lost: Vec<u64>,
        #[command(flatten)]
        target: backup::RestoreArgs,
    },
    /// Show or change the default notifications, the default retention, limits and quotas
    ///
    /// Without options, prints the settings. Options change only the settings that they name, and
    /// require the admin role.
    #[command(after_help = "Examples:\n  dtask cluster settings\n  \
        dtask cluster settings --notify secret:slack-ops --ui-url https://dtask.example.com\n  \
        dtask cluster settings --retain 30d\n  \
        dtask cluster settings --namespace-quota 256MiB --namespace-quota shop=4GiB\n  \
        dtask cluster settings --reset notify")]
    Settings(Box<settings::SettingsArgs>),
    /// Set the target number of voting nodes (seats)
    ///
    /// A node joins as a non-voting learner and is promoted automatically when a seat is free.
    /// A cluster with 3 voters tolerates the failure of 1, and a cluster with 5 tolerates 2. An
    /// even number of voters tolerates no more failures than the odd number below it.
    #[command(after_help = "Examples:\n  dtask cluster seats 5")]
    Seats {
        /// Number of voters, from 1 to 7
        seats: u32,
    },
}

impl ClusterCommand {
    /// Runs the command. `status` and `doctor` also fail if they find a problem.
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        match self {
            Self::Status => print_status(client, out).await,
            Self::Doctor => diagnose(client, out).await,
            Self::Add => {
                let cluster = leader_status(client).await?;
                out.show(&cluster, join_instructions)
            }
            Self::Ca => print_ca(client),
            Self::Key { file } => create_key(file),
            Self::Pause { note } => {
                let request = v1::PauseClusterRequest { note: note.clone() };
                let paused = client.call(ResendPolicy::SameId, async |mut to| {
                    to.cluster.pause_cluster(request.clone()).await
                });
                print_pause_state(out, &paused.await?)
            }
            Self::Resume { missed } => {
                let missed = parse::enum_value::<v1::Missed>("missed", Some(missed))?;
                let resumed = client.call(ResendPolicy::SameId, async |mut to| {
                    to.cluster.resume_cluster(v1::ResumeClusterRequest { missed }).await
                });
                print_pause_state(out, &resumed.await?)
            }
            Self::Backup { file, data: None } => backup::back_up_cluster(client, file).await,
            Self::Backup { file, data: Some(data) } => backup::back_up_directory(data, file),
            Self::Verify { file } => backup::verify(file),
            Self::Restore { file, target } => target.restore(client.config(), file, out).await,
            Self::Recover { lost, target } => target.recover(client.config(), lost, out).await,
            Self::Remove { id } => {
                let request = v1::RemoveNodeRequest { id: *id };
                let removed = client.call_with_wait(
                    MEMBERSHIP_TIMEOUT,
                    ResendPolicy::SameId,
                    async |mut to| to.cluster.remove_node(request).await,
                );
                let cluster = removed.await?;
                out.show(&cluster, |cluster| {
                    format!(
                        "node {id} is removed and can be shut down; {}",
                        describe_voters(cluster)
                    )
                })
            }
            Self::Transfer { id } => {
                let request = v1::TransferLeaderRequest { id: *id };
                let moved = client.call_with_wait(
                    MEMBERSHIP_TIMEOUT,
                    ResendPolicy::SameId,
                    async |mut to| to.cluster.transfer_leader(request).await,
                );
                let cluster = moved.await?;
                out.show(&cluster, |cluster| match cluster.leader {
                    Some(leader) => format!("node {leader} is now the leader"),
                    None => "leadership was transferred to another node".to_owned(),
                })
            }
            Self::Settings(args) => args.run(client, out).await,
            Self::Seats { seats } => {
                let request = v1::SetSeatsRequest { seats: *seats };
                let set = client
                    .call(ResendPolicy::SameId, async |mut to| to.cluster.set_seats(request).await);
                out.show(&set.await?, describe_voters)
            }
        }
    }
}

fn print_pause_state(out: &Printer, cluster: &v1::Cluster) -> Result<(), Failure> {
    out.show(cluster, |cluster| tables::pause_state("the cluster", cluster.paused.as_ref()))
}

fn describe_voters(cluster: &v1::Cluster) -> String {
    let learner = |node: &&v1::Node| node.role() == v1::Role::Learner;
    let learners = cluster.nodes.iter().filter(learner).count();
    let vote = cluster.nodes.len() - learners;
    let waits = match learners {
        0 => String::new(),
        learners => format!(" and {}", out::counted(learners, "learner")),
    };
    format!("the cluster has {} (target: {}){waits}", out::counted(vote, "voter"), cluster.seats)
}

fn join_instructions(cluster: &v1::Cluster) -> String {
    let known = cluster.nodes.iter().filter(|node| !node.grpc.is_empty());
    let join: Vec<&str> = known.map(|node| &*node.grpc).collect();
    let key = if cluster.closed { " \\\n    --cluster-key cluster.key" } else { "" };
    format!(
        "Run this command on the new machine:\n\n  \
         dtask serve --data DIR --grpc HOST:7100 --http HOST:7180{key} \\\n    --join {} \
         --history URL\n\n\
         DIR is an empty directory, and HOST is an address that the other nodes can reach.\n\
         URL is the --history of the other nodes. Restart a single node that has none with it.\n{}\
         The node joins as a learner, and becomes a voter once it has caught up and a seat is \
         free.\nCurrently, {}.",
        join.join(","),
        match cluster.closed {
            true => "Copy the cluster key to the machine first, or give it its own --node-cert.\n",
            false => "",
        },
        describe_voters(cluster),
    )
}

/// Creates a cluster key file. Fails if the file exists.
pub(crate) fn create_key(file: &Path) -> Result<(), Failure> {
    keys::create_file(file).map_err(Failure::usage)?;
    let file = file.display();
    out::note(&format!(
        "created the cluster key {file}\nCopy it to every scheduler node and start each node with \
         --cluster-key {file}. Keep it secret, because it grants administrator access."
    ));
    Ok(())
}

fn print_ca(client: &Client) -> Result<(), Failure> {
    let authority = client.config().ca_certificates().ok_or_else(|| {
        Failure::usage("cannot print the CA certificates without the cluster's credentials")
            .hint("pass --access FILE or --cluster-key FILE")
    })?;
    out::raw(authority.as_bytes())
}

/// Fetches the status from the leader if possible, because only it knows which nodes are alive.
async fn leader_status(client: &Client) -> Result<v1::Cluster, Failure> {
    let cluster = status(client).await?;
    if client.last_server().is_some_and(|at| dtask_client::net::socket_path_of(&at).is_some()) {
        out::note(
            "note: the admin socket shows only this node's view of the cluster, and only the \
             leader knows which nodes are alive",
        );
        return Ok(cluster);
    }
    if cluster.leader.is_some_and(|leader| leader != cluster.node_id)
        && let Some(address) = leader_address(&cluster)
        && let Ok(Ok(reply)) = timeout(STATUS_TIMEOUT, status(&client.for_node(address))).await
        && reply.cluster_id == cluster.cluster_id
    {
        return Ok(reply);
    }
    Ok(cluster)
}

/// Prints the cluster status, and fails if the cluster is degraded.
async fn print_status(client: &Client, out: &Printer) -> Result<(), Failure> {
    let cluster = leader_status(client).await?;
    out.show(&cluster, tables::cluster)?;
    match doctor::problems(&cluster).into_iter().find(|finding| finding.is_critical) {
        Some(ClusterProblem { message, remedy, .. }) => {
            let why = format!("the cluster is degraded: {message}");
            Err(Failure { hint: remedy, ..Failure::new(code::REFUSED, why) })
        }
        None => Ok(()),
    }
}

async fn diagnose(client: &Client, out: &Printer) -> Result<(), Failure> {
    let mut cluster = leader_status(client).await?;
    // Only a node itself knows of its certificate, link and disk problems, or that it diverged.
    let mut troubles = Vec::new();
    for node in cluster.nodes.iter_mut().filter(|node| node.alive == Some(true)) {
        let own = client.for_node(node.grpc.clone());
        if node.id != cluster.node_id
            && let Ok(Ok(reply)) = timeout(STATUS_TIMEOUT, status(&own)).await
        {
            node.diverged |= reply.nodes.iter().any(|own| own.id == node.id && own.diverged);
            troubles.extend(reply.troubles.into_iter().map(|trouble| (node.id, trouble)));
        }
    }
    let own = cluster.troubles.drain(..).map(|trouble| (cluster.node_id, trouble));
    let all = own.chain(troubles).map(|(id, trouble)| format!("node {id} reports: {trouble}"));
    cluster.troubles = all.collect();
    let mut findings = doctor::problems(&cluster);
    // Only an administrator can list the tokens, and only while there is a leader.
    let may_list = cluster.closed
        && cluster.leader.is_some()
        && cluster.caller_role.as_ref().is_none_or(|it| it == "admin");
    if may_list && let Ok(Ok(list)) = timeout(2 * STATUS_TIMEOUT, token::list(client)).await {
        let (problem, notes) = doctor::key_rotation(&list, crate::now().as_micros());
        cluster.troubles.extend(problem.iter().map(|it| it.message.clone()));
        findings.extend(problem);
        let unasked = token::unasked(&list).filter(|_| list.cluster_keys > 1);
        notes.iter().chain(&unasked).for_each(|note| out::note(note));
    } else if cluster.closed && out.is_table() {
        out::note("note: a key rotation was not checked, which needs a leader and an admin token");
    }
    let has_history = timeout(STATUS_TIMEOUT, doctor::lacks_history(client)).await != Ok(true);
    let settings = match cluster.leader {
        Some(_) => timeout(2 * STATUS_TIMEOUT, settings::fetch(client)).await.ok(),
        None => None,
    };
    let settings = settings.and_then(Result::ok);
    let warnings = doctor::setup_warnings(settings.as_ref(), has_history);
    let mut lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    if findings.is_empty() {
        lines.push(match warnings.len() {
            0 => "the cluster is healthy".to_owned(),
            count => format!("the cluster is healthy, with {}", out::counted(count, "warning")),
        });
    }
    if !out.is_table() {
        warnings.iter().for_each(|warning| out::note(warning));
    }
    lines.extend(warnings);
    if settings.is_none() {
        lines.push("not checked: the settings, which need a leader and an unscoped token".into());
    }
    lines.push("not checked: backups, which the cluster does not record".into());
    out.show(&cluster, |_| lines.join("\n"))?;
    if findings.is_empty() { Ok(()) } else { Err(Failure::quiet(code::REFUSED)) }
}

/// Prints a note if the cluster is paused. It follows lists of upcoming fire times.
pub(super) async fn note_if_paused(client: &Client, out: &Printer) {
    if !out.is_table() {
        return;
    }
    if let Ok(v1::Cluster { paused: Some(pause), .. }) = status(client).await {
        let held = tables::pause_state("the cluster", Some(&pause));
        out::note(&format!("note: {held}; no schedule fires during the pause"));
    }
}

pub(crate) async fn status(client: &Client) -> Result<v1::Cluster, Failure> {
    client
        .call(ResendPolicy::Read, async |mut to| {
            to.cluster.get_cluster(v1::GetClusterRequest {}).await
        })
        .await
}

fn leader_address(cluster: &v1::Cluster) -> Option<String> {
    let leader = cluster.nodes.iter().find(|node| Some(node.id) == cluster.leader)?;
    Some(leader.grpc.clone()).filter(|address| !address.is_empty())
}
