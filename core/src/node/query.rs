//! Serves reads from this node's state, either after a ReadIndex round or as stale reads.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::fitness::{is_voter, sync_max};
use super::{Node, clocks};
use crate::api::{ClusterView, NodeView, Reply, Request, TaskFilter};
use crate::consensus::RaftRole;
use crate::effect::Effect;
use crate::id::{NodeId, RecordRef, Ticket, Token};
use crate::leader::requests::intake::is_history_backlog_full;
use crate::leader::workers::ReaderPosition;
use crate::machine::Outbox;
use crate::state::view::{TaskStatus, TaskView, WaitCode, WaitView};

/// The most slots that one list request scans, to keep a turn short. The client gets a cursor.
pub(super) const SCAN_SLOTS_MAX: usize = 2_000;

impl Node {
    pub(super) fn serve_read(
        &mut self,
        ticket: Ticket,
        request: Request,
        out: &mut Outbox<Effect>,
    ) {
        let reply = match request {
            _ if self.is_below_floor() => Reply::Rejected(self.not_leader()),
            Request::Task { id, .. } => self.task(&id),
            Request::Tasks { ids: Some(ids), .. } => {
                let found = ids.iter().filter_map(|id| self.state.find(id));
                let tasks = found.filter_map(|task| self.brief(task)).collect();
                let deleted = ids.iter().filter(|id| self.state.is_deleted(id)).cloned().collect();
                Reply::Tasks { tasks, deleted, next: None }
            }
            Request::Tasks { ids: None, filter, cursor, limit, .. } => {
                self.scan_tasks(&filter, cursor, limit)
            }
            Request::Upcoming { filter, after, limit, .. } => self.upcoming(&filter, after, limit),
            Request::Attempts { id, with_output, .. } => self.attempts(&id, with_output),
            Request::Wait { id, run } => match self.waits.wait(ticket, &id, run, &self.state) {
                Some(reply) => reply,
                None => return,
            },
            Request::Results(tasks) => return self.pushes.add(ticket, &tasks, &self.state, out),
            Request::Backup => return self.snapshots.request_backup(ticket),
            Request::Barrier => {
                Reply::Applied { index: self.state.applied_index(), changes: self.state.changes() }
            }
            Request::Cluster => Reply::Cluster(Box::new(self.cluster_view())),
            Request::Follow { id, token, offset, attached } => match &mut self.leader {
                Some(leader) => {
                    let position = ReaderPosition { offset, attached };
                    leader.workers.follow(ticket, &id, token, position, &self.state, out);
                    return;
                }
                None => Reply::Rejected(self.not_leader()),
            },
            Request::Queues { only: None, .. } => Reply::Queues(self.state.queues()),
            Request::Queues { only: Some(name), .. } => {
                Reply::Queues(alloc::vec![self.state.queue(&name)])
            }
            Request::Settings { .. } => Reply::settings(&self.state),
            Request::Calendars { with_uses, .. } => Reply::Calendars {
                calendars: self.state.calendars().clone(),
                uses: if with_uses { self.state.calendar_uses() } else { Default::default() },
            },
            // `Node::on_request` routes these to the leader, so they never arrive here.
            Request::Submit(_)
            | Request::Resubmit(_)
            | Request::Mutate(_)
            | Request::Workers
            | Request::Troubles
            | Request::Dismiss { .. }
            | Request::Members(_)
            | Request::Transfer { .. } => Reply::Rejected(self.not_leader()),
        };
        out.push(Effect::Reply { ticket, reply });
    }

    fn task(&self, id: &str) -> Reply {
        match self.state.find(id).and_then(|task| self.view(task)) {
            Some(view) => Reply::Task(Box::new(view)),
            None => Reply::missing(id, &self.state),
        }
    }

    fn view(&self, task: RecordRef) -> Option<TaskView> {
        let mut view = self.state.task_view(task).map(|view| self.with_wait_reason(view))?;
        if let Some(wait) = &mut view.wait {
            wait.position = self.state.position_of(task);
        }
        Some(view)
    }

    /// A task as lists show it, without its payload. Copying many payloads on this thread could
    /// delay heartbeats and cost the leader its leadership.
    pub(super) fn brief(&self, task: RecordRef) -> Option<TaskView> {
        self.state.task_brief(task).map(|view| self.with_wait_reason(view))
    }

    fn with_wait_reason(&self, mut view: TaskView) -> TaskView {
        // The replicated time may lag the clock, so a rate-limit wait can already be over.
        let by_rate = |wait: &WaitView| wait.code == WaitCode::RateLimit;
        let over = |wait: &WaitView| wait.until.is_some_and(|until| until <= self.now.wall);
        view.wait = view.wait.filter(|wait| !(by_rate(wait) && over(wait)));
        match &self.leader {
            Some(leader) => leader.explain(&mut view, &self.state),
            None if self.role.leader.is_none()
                && view.status == TaskStatus::Ready
                && view.wait.is_none() =>
            {
                view.wait = Some(WaitView {
                    code: WaitCode::NoLeader,
                    message: "the cluster has no leader".into(),
                    since: view.updated_at,
                    until: None,
                    position: None,
                });
            }
            // Only the leader knows the workers.
            None => {}
        }
        view
    }

    /// Replies `NotLive` even for a deleted task, because its attempts remain readable in history.
    fn attempts(&self, id: &str, whole: Option<Token>) -> Reply {
        let Some(task) = self.state.find(id) else {
            return Reply::not_live(&self.state);
        };
        let attempts = self.state.attempt_briefs(task, |token| whole == Some(token));
        let progress = attempts
            .iter()
            .filter_map(|it| Some((it.token, self.leader.as_ref()?.workers.progress(it.token)?)));
        match self.brief(task) {
            Some(view) => Reply::Attempts {
                task: Box::new(view),
                runs: self.state.run_views(task),
                progress: progress.collect(),
                attempts,
            },
            None => Reply::not_live(&self.state),
        }
    }

    /// Scans a bounded number of slots. The reply has a cursor even if nothing has matched yet.
    fn scan_tasks(&self, filter: &TaskFilter, cursor: u64, limit: u32) -> Reply {
        let mut tasks = Vec::new();
        let each = |task| {
            let is_match =
                self.state.task_summary(task).is_some_and(|glance| filter.matches(&glance));
            tasks.extend(is_match.then(|| self.brief(task)).flatten());
            tasks.len() < limit as usize
        };
        let next = if filter.matches_only_schedules() {
            self.state.walk_recurring((cursor, filter.failing), SCAN_SLOTS_MAX, each)
        } else {
            self.state.walk_tasks(cursor, SCAN_SLOTS_MAX, each)
        };
        Reply::Tasks { tasks, deleted: Vec::new(), next }
    }

    pub fn cluster_view(&self) -> ClusterView {
        let (clocks, _) = self.fitness.vitals().clocks(self.now);
        let median = clocks::median(&clocks);
        let mut standing = self.consensus.role_state();
        // Upholds L11: a learner never campaigns, so Raft would let it name a dead leader forever.
        let is_learner = !is_voter(&self.consensus, self.config.id);
        standing.leader.take_if(|leader| {
            is_learner && self.fitness.vitals().has_fallen_silent(self.now, *leader)
        });
        let table = self.consensus.members();
        let progress = self.consensus.progress();
        let lag = self.state.changes().saturating_sub(self.state.stored());
        let trouble = self.leader.as_ref().filter(|_| lag > 0).and_then(|it| it.history.trouble());
        let members: Vec<NodeId> = match table.nodes.is_empty() {
            true => self.config.voters.clone(),
            false => table.ids().collect(),
        };
        let node = |id: NodeId| {
            let own = id == self.config.id;
            // A node knows its own addresses before they are replicated.
            let known = own.then_some((&*self.config.addresses.grpc, &*self.config.addresses.http));
            let (grpc, http) = self.state.addresses(id).or(known).unwrap_or(("", ""));
            let peer = progress.iter().find(|peer| peer.id == id);
            let leads = standing.leader == Some(id);
            // Upholds L11: a follower with a slow disk delays its Raft responses, but not its
            // vitals.
            let responsive = self.fitness.vitals().is_responsive(self.now, id);
            NodeView {
                id,
                grpc: if grpc.is_empty() {
                    self.address(id).unwrap_or_default()
                } else {
                    grpc.into()
                },
                http: http.into(),
                silent_ms: self
                    .fitness
                    .vitals()
                    .silence(self.now, id)
                    .map(|it| it.as_millis() as u64),
                role: match (leads, own) {
                    (true, _) => RaftRole::Leader,
                    (false, true) => standing.role,
                    (false, false) if table.learners().any(|learner| learner == id) => {
                        RaftRole::Learner
                    }
                    (false, false) => RaftRole::Follower,
                },
                match_index: peer.map(|peer| peer.match_index),
                behind: !own && peer.is_some_and(|peer| self.lag.is_behind(peer.match_index)),
                alive: if own { Some(true) } else { peer.map(|peer| peer.alive || responsive) },
                clock_offset_ms: if own {
                    Some(0)
                } else {
                    self.fitness.vitals().clock_offset(self.now, id)
                }
                .map(|ahead| (ahead - median) / 1_000),
                levels: self.state.member(id).map(|member| member.levels),
                diverged: match own {
                    true => self.has_diverged(),
                    false => !self.has_diverged() && self.fitness.digests().differs(id),
                },
            }
        };
        let sync = self.fitness.syncs().typical(self.now.mono);
        ClusterView {
            cluster: self.consensus.cluster_id(),
            node: self.config.id,
            leader: standing.leader.filter(|_| !self.is_below_floor()),
            term: standing.term,
            commit_index: self.consensus.commit_index(),
            applied_index: self.state.applied_index(),
            digest: self.state.digest(),
            history_epoch: self.state.history_epoch(),
            lacks_history: self.lacks_history(),
            history_lag: lag,
            history_age_ms: self.lag.history_age(self.now.mono).as_millis() as u64,
            history_trouble: trouble.unwrap_or_default().into(),
            history_full: is_history_backlog_full(&self.state, self.config.outbox_bytes_max),
            outbox_bytes_max: self.config.outbox_bytes_max,
            changes: self.state.changes(),
            live_tasks: self.state.live_tasks(),
            active_schedules: self.state.active_schedules(),
            live_tasks_max: self.state.quotas().live_tasks_max,
            dedup_ids_max: self.state.dedup_capacity(),
            forgets_ids_early: self.state.forgets_ids_early(),
            full_namespaces: self.state.full_namespaces(),
            attempts_opened: self.state.attempts_opened(),
            attempts_running: self.state.attempts_running(),
            unknown_time_zones: self.leader.as_ref().map_or(0, |leader| leader.blocked_schedules()),
            slow_sync_ms: (sync > sync_max(&self.consensus)).then_some(sync.as_millis() as u64),
            nodes: members.into_iter().map(node).collect(),
            members: table.clone(),
            at: self.state.at(),
            now: self.now.wall,
            level: self.state.level(),
            paused: self.state.pause_of("").cloned(),
            jitter_key: self.state.jitter_key(),
        }
    }
}
