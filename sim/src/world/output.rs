//! Live output of handlers, and its readers (P7.9, S28). In half of the seeds, some attempts have a
//! reader. It reconnects to any node until the attempt ends, and verifies every byte.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::api::{Rejection, Reply, Request};
use dtask_core::frame::Pipe;
use dtask_core::id::{SessionId, Ticket, Token};
use dtask_core::limits::OUTPUT_TAIL_BYTES_MAX;
use dtask_core::node::Input;
use dtask_core::rng::{Rng, mix};
use dtask_core::spec::AttemptOutcome;
use dtask_core::worker::Input as WorkerInput;

use super::World;
use super::config::{Config, FaultProfile, around};
use super::event::{ProcessRef, SimEvent};
use super::names::pick;
use super::trace::Probe;
use crate::check::{Verdict, hold};

/// Readers' tickets start here, far above those of other clients.
const TICKETS: u64 = 1 << 40;
/// The most that a handler prints. It limits the output of one that hangs.
const PRINTED_MAX: u64 = 10_000;
/// The output switches between stdout and stderr at multiples of this many bytes.
const STRETCH: u64 = 700;
/// A reader that has received nothing for this long may have been dropped. The worker waits 30 s by
/// its own clock.
const AWAY_MICROS: u64 = 20_000_000;

/// How much more than the others a large handler prints, so that one write can exceed a tail.
const LARGE: u64 = 128;
/// The output that a worker and a stored tail keep at least. A tail also has a line of notice.
const KEPT_BYTES: u64 = OUTPUT_TAIL_BYTES_MAX as u64 - 64;
/// How long a following reader may lack output although nothing has failed. Its request waits up to
/// 3 s for a ReadIndex round, and each of 3 messages takes up to 1 s.
const STALL_MICROS: u64 = 8_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderKind {
    /// The attempt waits for the reader, as for `dtask run`.
    Attached,
    /// The reader gets what the worker or the stored tail still has, as `dtask task logs` does.
    Following,
}

/// The attempts whose output is read, and their readers.
#[derive(Debug)]
pub struct Outputs {
    enabled: bool,
    rng: Rng,
    tickets: u64,
    read: BTreeMap<Token, ReadOutput>,
    readers: BTreeMap<Ticket, Token>,
}

/// The output of one attempt, and the position of its reader.
#[derive(Debug)]
struct ReadOutput {
    /// The index of the worker.
    who: usize,
    task: Box<str>,
    kind: ReaderKind,
    /// 1 or [`LARGE`].
    scale: u64,
    written: u64,
    /// The handler has finished by itself.
    over: bool,
    /// The handler or its worker was told to stop, so output may be missing.
    cut: bool,
    /// The reader has received everything before this offset.
    offset: u64,
    /// When the reader last received a chunk.
    received_at: u64,
    /// The leader that a node has redirected the reader to.
    hint: Option<usize>,
    stream: Option<ReaderStream>,
    /// A stream has broken, and chunks for it may still be in flight.
    has_lost_stream: bool,
}

/// A reader's stream, which keeps its order and breaks as a whole.
#[derive(Debug)]
struct ReaderStream {
    ticket: Ticket,
    node: ProcessRef,
    to_node: u64,
    to_reader: u64,
    broken: bool,
    /// The offset up to which the node has sent output.
    sent: u64,
    /// Since when the node has sent nothing, although output exists and this session is working.
    stalled: Option<(u64, SessionId)>,
}

impl Outputs {
    pub(super) fn draw(config: &Config, root: &Rng) -> Self {
        let mut rng = root.fork("output");
        Self {
            enabled: rng.chance(1, 2) && config.profile != FaultProfile::Calm,
            rng,
            tickets: TICKETS,
            read: BTreeMap::new(),
            readers: BTreeMap::new(),
        }
    }

    /// Whether `ticket` belongs to a reader.
    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        ticket.0 > TICKETS && self.enabled
    }

    /// Records that the handler of `token` was signaled.
    pub(super) fn cut(&mut self, token: Token) {
        if let Some(output) = self.read.get_mut(&token) {
            output.cut = true;
        }
    }

    /// Records that a worker died or is draining.
    pub(super) fn cut_all_of(&mut self, who: usize) {
        let of = self.read.values_mut().filter(|output| output.who == who);
        of.for_each(|output| output.cut = true);
    }

    pub(super) fn over(&mut self, token: Token, by_itself: bool) {
        if let Some(output) = self.read.get_mut(&token) {
            output.over = by_itself;
        }
    }
}

/// The byte that a handler prints at `offset`.
const fn byte_at(token: Token, offset: u64) -> u8 {
    (mix(token.0 ^ (offset / 8 * 0x1_0001)) >> (offset % 8 * 8)) as u8
}

const fn pipe_at(offset: u64) -> Pipe {
    if offset / STRETCH % 3 == 1 { Pipe::Stderr } else { Pipe::Stdout }
}

impl World {
    /// Draws the reader of a starting handler, if it gets one.
    pub(super) fn draw_reader(
        &mut self,
        who: usize,
        token: Token,
        task: &str,
    ) -> Option<ReaderKind> {
        let may_be_large = self.has_large_reports();
        let outputs = &mut self.outputs;
        // An attached attempt holds its slot until its reader connects. After the healing there are
        // few, so that a backlog finishes within L3's time limit.
        let odds = if self.healed { 32 } else { 3 };
        if !outputs.enabled || !outputs.rng.chance(1, odds) {
            return None;
        }
        let kind = pick(&mut outputs.rng, &[ReaderKind::Attached, ReaderKind::Following]);
        let output = ReadOutput {
            kind,
            scale: if may_be_large && outputs.rng.chance(1, 16) { LARGE } else { 1 },
            has_lost_stream: false,
            who,
            task: task.into(),
            written: 0,
            over: false,
            cut: false,
            offset: 0,
            received_at: self.at,
            hint: None,
            stream: None,
        };
        outputs.read.insert(token, output);
        // `dtask run` connects as soon as its submit is acknowledged.
        let at = self.at + around(&mut outputs.rng, 500_000);
        self.agenda.push(at, SimEvent::ReaderPoll(token));
        Some(kind)
    }

    /// Draws the handler's next write.
    pub(super) fn output_written(&mut self, token: Token) -> Option<WorkerInput> {
        let outputs = &mut self.outputs;
        let output = outputs.read.get_mut(&token)?;
        let (from, stretch) = (output.written, STRETCH * output.scale);
        if from >= PRINTED_MAX.max(4 * stretch) {
            return None;
        }
        let most = stretch - from % stretch;
        output.written += 1 + outputs.rng.below(most);
        let data: Bytes = (from..output.written).map(|at| byte_at(token, at)).collect();
        Some(WorkerInput::Output { token, pipe: pipe_at(from / output.scale), data })
    }

    /// Checks a reader's stream, and opens another if it is broken.
    pub(super) fn poll_reader(&mut self, token: Token) {
        let outputs = &mut self.outputs;
        let Some(output) = outputs.read.get_mut(&token) else { return };
        let again = self.at + 1 + around(&mut outputs.rng, 700_000);
        self.agenda.push(again, SimEvent::ReaderPoll(token));
        let client = self.nodes.len() + self.workers.len();
        if let Some(stream) = &output.stream {
            let (who, life) = (stream.node.who, stream.node.incarnation);
            let there = self.nodes[who].is_up() && self.nodes[who].incarnation == life;
            let passes = |from, to| self.net.is_reachable(self.at, from, to);
            if there && !stream.broken && passes(client, who) && passes(who, client) {
                if let Err(violation) = self.s28_output_is_live(token) {
                    self.violate(violation);
                }
                return;
            }
            // The node may notice late.
            let late = self.at + outputs.rng.below(8_000_000);
            let gone = Input::Abandon { ticket: stream.ticket };
            let at = late.max(stream.to_node + 1);
            self.agenda.push(at, SimEvent::StreamInput(stream.node, Box::new(gone)));
            outputs.readers.remove(&stream.ticket);
            (output.stream, output.has_lost_stream) = (None, true);
            self.probes.hit(Probe::ReaderWentOn);
            return;
        }
        let who = output.hint.take().unwrap_or_else(|| {
            let nodes = self.nodes.len() as u64;
            outputs.rng.below(nodes) as usize
        });
        if !self.nodes[who].is_up() || !self.net.is_reachable(self.at, client, who) {
            return;
        }
        outputs.tickets += 1;
        let ticket = Ticket(outputs.tickets);
        outputs.readers.insert(ticket, token);
        let node = ProcessRef { who, incarnation: self.nodes[who].incarnation };
        let (to_node, to_reader) = (self.at + self.net.delay(), 0);
        let (id, offset) = (output.task.clone(), output.offset);
        let (broken, sent, stalled) = (false, offset, None);
        output.stream =
            Some(ReaderStream { ticket, node, to_node, to_reader, broken, sent, stalled });
        let attached = output.kind == ReaderKind::Attached;
        let request = Request::Follow { id, token: Some(token), offset, attached };
        let ask = Input::Request { ticket, request, by: Default::default() };
        self.agenda.push(to_node, SimEvent::StreamInput(node, Box::new(ask)));
    }

    /// S28: a following reader gets output while the handler runs, and not only with its end.
    fn s28_output_is_live(&mut self, token: Token) -> Verdict {
        let Some(output) = self.outputs.read.get_mut(&token) else { return Ok(()) };
        let (Some(stream), worker) = (&mut output.stream, &self.workers[output.who]) else {
            return Ok(());
        };
        let is_owed = output.kind == ReaderKind::Following
            && stream.sent < output.written
            && worker.handlers.contains_key(&token)
            && worker.driver.as_ref().is_some_and(|it| it.machine().has_session());
        let link =
            worker.link.as_ref().filter(|it| is_owed && !it.broken && it.node == stream.node);
        let since = stream.stalled.filter(|it| link.is_some_and(|link| link.session == it.1));
        stream.stalled = since.or(link.map(|link| (self.at, link.session)));
        let Some((since, _)) = since else { return Ok(()) };
        let resumed = worker.paused_until.max(self.nodes[stream.node.who].paused_until);
        hold!(
            "S28",
            self.at <= since.max(resumed).max(self.healed_at) + STALL_MICROS,
            "{token} has printed {} bytes, and its reader has had {} since {since} us",
            output.written,
            stream.sent
        );
        Ok(())
    }

    /// Delivers an input from a client's stream, unless the node has died. A paused node receives
    /// it when it resumes.
    pub(super) fn on_stream_input(&mut self, node: ProcessRef, input: Box<Input>) {
        let host = &mut self.nodes[node.who];
        if !host.is_up() || host.incarnation != node.incarnation {
            return;
        }
        if host.paused_until > self.at {
            host.backlog.push(SimEvent::StreamInput(node, input));
            return;
        }
        self.node_feed(node.who, *input);
    }

    /// Sends a node's reply on a reader's stream.
    pub(super) fn send_output(&mut self, node: usize, ticket: Ticket, reply: Reply) {
        let client = self.nodes.len() + self.workers.len();
        let token = self.outputs.readers.get(&ticket);
        let output = token.and_then(|token| self.outputs.read.get_mut(token));
        let Some(stream) = output.and_then(|output| output.stream.as_mut()) else { return };
        if let Reply::Output { offset, data, .. } = &reply {
            (stream.sent, stream.stalled) = (offset + data.len() as u64, None);
        }
        stream.broken |= !self.net.is_reachable(self.at, node, client);
        if !stream.broken {
            stream.to_reader = (self.at + self.net.delay()).max(stream.to_reader + 1);
            self.agenda.push(stream.to_reader, SimEvent::OutputChunk(ticket, Box::new(reply)));
        }
    }

    /// S28: checks a reply that arrives at a reader.
    pub(super) fn on_output(&mut self, ticket: Ticket, reply: Reply) -> Verdict {
        let Some(&token) = self.outputs.readers.get(&ticket) else { return Ok(()) };
        let Some(output) = self.outputs.read.get_mut(&token) else { return Ok(()) };
        let away = self.at - output.received_at > AWAY_MICROS;
        let is_attached = output.kind == ReaderKind::Attached;
        if let Reply::Output { token: whose, offset, ref data, end, stderr } = reply {
            let place = output.offset;
            hold!("S28", whose == token, "a reader of {token} gets output of {whose}");
            let may_skip = match output.kind {
                ReaderKind::Attached => end || away || output.cut,
                ReaderKind::Following => {
                    offset + KEPT_BYTES <= output.written || (output.has_lost_stream && !end)
                }
            };
            hold!(
                "S28",
                offset == place || (may_skip && offset > place),
                "{token} continues at {offset} for a reader at {place}"
            );
            let right = |(at, byte): (u64, &u8)| {
                let is_stderr = is_attached && pipe_at(at / output.scale) == Pipe::Stderr;
                *byte == byte_at(token, at) && is_stderr == stderr
            };
            let wrong = (offset..).zip(data).find(|piece| !right(*piece));
            hold!("S28", wrong.is_none(), "{token} printed something else at {wrong:?}");
        }
        match reply {
            Reply::Output { offset, data, end: false, .. } => {
                output.offset = offset + data.len() as u64;
                output.received_at = self.at;
                let Some(stream) = &mut output.stream else { return Ok(()) };
                stream.to_node = (self.at + self.net.delay()).max(stream.to_node + 1);
                let taken = Input::OutputConsumed { ticket, offset: output.offset };
                self.agenda
                    .push(stream.to_node, SimEvent::StreamInput(stream.node, Box::new(taken)));
            }
            Reply::Output { offset, data, end: true, .. } => {
                let (offset, written) = (offset + data.len() as u64, output.written);
                let place = if is_attached { output.offset } else { offset };
                let whole = output.over && !(is_attached && (output.cut || away));
                let task = output.task.clone();
                self.outputs.read.remove(&token);
                self.outputs.readers.remove(&ticket);
                if whole && self.finished_normally(&task, token) {
                    hold!(
                        "S28",
                        place == written && offset == written,
                        "{token} printed {written} bytes, its reader got {place} and is told \
                         {offset}"
                    );
                    self.probes.hit(Probe::OutputRead);
                }
            }
            // The task has left memory, so no more output can arrive.
            Reply::NotLive { .. } => {
                self.outputs.read.remove(&token);
                self.outputs.readers.remove(&ticket);
            }
            Reply::Rejected(why) => {
                if let Rejection::NotLeader { leader: Some((leader, _)) } = why {
                    output.hint = (leader.0 as usize).checked_sub(1);
                }
                output.stream = None;
                self.outputs.readers.remove(&ticket);
            }
            reply => {
                return Err(crate::check::Violation::new(
                    "S28",
                    format!("unexpected reply: {reply:?}"),
                ));
            }
        }
        Ok(())
    }

    /// Whether the attempt ended with its worker's own report, without a stop request.
    fn finished_normally(&self, task: &str, token: Token) -> bool {
        let state = self.chain.state();
        let attempts = state.find(task).map(|task| state.attempt_views(task));
        attempts.into_iter().flatten().any(|attempt| {
            let outcome = attempt.outcome;
            let by_word =
                matches!(outcome, Some(AttemptOutcome::Succeeded | AttemptOutcome::Failed));
            attempt.token == token && by_word && !attempt.stop_requested
        })
    }
}
