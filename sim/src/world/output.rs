//! Live output of handlers, and its readers (P7.9, S28). In 25% of the seeds, some attempts have an
//! attached reader. It reconnects to any node until the attempt ends, and verifies every byte.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::api::{Rejection, Reply, Request};
use dtask_core::frame::Pipe;
use dtask_core::id::{Ticket, Token};
use dtask_core::node::Input;
use dtask_core::rng::{Rng, mix};
use dtask_core::spec::AttemptOutcome;
use dtask_core::worker::Input as WorkerInput;

use super::World;
use super::config::{Config, FaultProfile, around};
use super::event::{ProcessRef, SimEvent};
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

/// The attached attempts and their readers.
#[derive(Debug)]
pub struct Outputs {
    enabled: bool,
    rng: Rng,
    tickets: u64,
    read: BTreeMap<Token, ReadOutput>,
    readers: BTreeMap<Ticket, Token>,
}

/// The output of one attached attempt, and the position of its reader.
#[derive(Debug)]
struct ReadOutput {
    /// The index of the worker.
    who: usize,
    task: Box<str>,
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
}

/// A reader's stream, which keeps its order and breaks as a whole.
#[derive(Debug)]
struct ReaderStream {
    ticket: Ticket,
    node: ProcessRef,
    to_node: u64,
    to_reader: u64,
    broken: bool,
}

impl Outputs {
    pub(super) fn draw(config: &Config, root: &Rng) -> Self {
        let mut rng = root.fork("output");
        Self {
            enabled: rng.chance(1, 4) && config.profile != FaultProfile::Calm,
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
    /// Draws whether a starting handler gets an attached reader, and returns that.
    pub(super) fn attach_reader(&mut self, who: usize, token: Token, task: &str) -> bool {
        let outputs = &mut self.outputs;
        // An attached attempt holds its slot until its reader connects. After the healing there are
        // few, so that a backlog finishes within L3's time limit.
        let odds = if self.healed { 32 } else { 2 };
        if !outputs.enabled || !outputs.rng.chance(1, odds) {
            return false;
        }
        let output = ReadOutput {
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
        true
    }

    /// Draws the handler's next write.
    pub(super) fn output_written(&mut self, token: Token) -> Option<WorkerInput> {
        let outputs = &mut self.outputs;
        let output = outputs.read.get_mut(&token)?;
        let from = output.written;
        if from >= PRINTED_MAX {
            return None;
        }
        let most = STRETCH - from % STRETCH;
        output.written += 1 + outputs.rng.below(most);
        let data: Bytes = (from..output.written).map(|at| byte_at(token, at)).collect();
        Some(WorkerInput::Output { token, pipe: pipe_at(from), data })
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
                return;
            }
            // The node may notice late.
            let late = self.at + outputs.rng.below(8_000_000);
            let gone = Input::Abandon { ticket: stream.ticket };
            let at = late.max(stream.to_node + 1);
            self.agenda.push(at, SimEvent::StreamInput(stream.node, Box::new(gone)));
            outputs.readers.remove(&stream.ticket);
            output.stream = None;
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
        output.stream = Some(ReaderStream { ticket, node, to_node, to_reader, broken: false });
        let (id, offset) = (output.task.clone(), output.offset);
        let request = Request::Follow { id, token: Some(token), offset, attached: true };
        let ask = Input::Request { ticket, request, by: Default::default() };
        self.agenda.push(to_node, SimEvent::StreamInput(node, Box::new(ask)));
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
        match reply {
            Reply::Output { token: whose, offset, data, end: false, stderr } => {
                let place = output.offset;
                hold!("S28", whose == token, "a reader of {token} gets output of {whose}");
                hold!(
                    "S28",
                    offset == place || ((away || output.cut) && offset > place),
                    "{token} continues at {offset} for a reader at {place}"
                );
                let right = |(at, byte): (u64, &u8)| {
                    *byte == byte_at(token, at) && (pipe_at(at) == Pipe::Stderr) == stderr
                };
                let wrong = (offset..).zip(&data).find(|piece| !right(*piece));
                hold!("S28", wrong.is_none(), "{token} printed something else at {wrong:?}");
                output.offset = offset + data.len() as u64;
                output.received_at = self.at;
                let Some(stream) = &mut output.stream else { return Ok(()) };
                stream.to_node = (self.at + self.net.delay()).max(stream.to_node + 1);
                let taken = Input::OutputConsumed { ticket, offset: output.offset };
                self.agenda
                    .push(stream.to_node, SimEvent::StreamInput(stream.node, Box::new(taken)));
            }
            Reply::Output { offset, end: true, .. } => {
                let (place, written) = (output.offset, output.written);
                let whole = output.over && !output.cut && !away;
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
