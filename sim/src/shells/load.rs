//! The clients of the safety phase, which send random requests and repeat failed submits.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::rng::Rng;
use dtask_proto::v1;
use dtask_server::convert::spec;

use super::client_checks::ReplyChecker;
use super::clock::{at, wall};
use super::cluster::SimCluster;
use super::request::{self, CUT, ClientReply, ClientRequest, send};
use super::specs::{self, When};
use crate::world::config::{around, log_uniform};

/// A request without a reply after this long counts as cut off.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// The number of tries after which a client gives up on a submit.
const TRIES_MAX: u32 = 8;
/// The number of tasks that a client remembers for later requests.
const KNOWN_MAX: usize = 100;

/// The reply checker that all clients share.
pub type SharedReplyChecker = Arc<Mutex<ReplyChecker>>;

struct LoadClient {
    cluster: Arc<SimCluster>,
    checker: SharedReplyChecker,
    who: usize,
    rng: Rng,
    known: Vec<v1::TaskSpec>,
    made: u64,
}

/// Runs one client until the faults end.
pub async fn client(cluster: Arc<SimCluster>, checker: SharedReplyChecker, who: usize) {
    let rng = Rng::new(cluster.draw.seed).fork(&format!("client {who}"));
    let mut client = LoadClient { cluster, checker, who, rng, known: Vec::new(), made: 0 };
    while !client.should_stop() {
        let think = around(&mut client.rng, client.cluster.draw.load.think);
        tokio::time::sleep(Duration::from_micros(think)).await;
        if let Some(question) = client.next() {
            client.send_with_retries(question).await;
        }
    }
}

/// Sends a request once, and checks its reply.
pub async fn send_once(
    cluster: &Arc<SimCluster>,
    checker: &SharedReplyChecker,
    who: usize,
    rng: &mut Rng,
    question: &ClientRequest,
) -> ClientReply {
    invoked(cluster, question);
    let asked_at = at();
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, send(cluster, rng, question)).await;
    let answer = answer.unwrap_or_else(|_| ClientReply::Refused(CUT.to_owned()));
    check_reply(cluster, checker, who, asked_at, question, &answer);
    answer
}

/// Checks a reply and adds it to the trace.
pub fn check_reply(
    cluster: &Arc<SimCluster>,
    checker: &SharedReplyChecker,
    who: usize,
    asked_at: u64,
    question: &ClientRequest,
    answer: &ClientReply,
) {
    let mut books = cluster.monitor.books();
    let mut edge = checker.lock().unwrap_or_else(PoisonError::into_inner);
    let verdict = edge.check(&mut books, asked_at, question, answer);
    let (kind, number) = name(answer);
    books.note(201 + who as u32, kind, [asked_at, number, 0]);
    books.record_verdict(verdict);
}

/// Records the submitted tasks before they are sent, so that S8 can tell which tasks may exist.
pub fn invoked(cluster: &SimCluster, question: &ClientRequest) {
    let specs = match question {
        ClientRequest::Submit(spec) => std::slice::from_ref(&**spec),
        ClientRequest::Batch(specs) => specs.as_slice(),
        _ => return,
    };
    let mut books = cluster.monitor.books();
    for spec in specs {
        if let Ok(task) = spec::new_task(spec.clone(), String::new) {
            books.promises.invoked(&task);
        }
    }
}

fn name(answer: &ClientReply) -> (&'static str, u64) {
    match answer {
        ClientReply::Accepted(results) => ("hears accepted", results.len() as u64),
        ClientReply::Task(task) => ("hears task", task.status as u64),
        ClientReply::Waited(done, _) => ("hears wait", u64::from(*done)),
        ClientReply::Tasks(tasks) => ("hears tasks", tasks.len() as u64),
        ClientReply::Executions(rows) => ("hears executions", rows.len() as u64),
        ClientReply::Refused(reason) if reason == CUT => ("hears nothing", 0),
        ClientReply::Refused(reason) => ("hears no", reason.len() as u64),
    }
}

impl LoadClient {
    fn should_stop(&self) -> bool {
        let books = self.cluster.monitor.books();
        books.healed || books.failure.is_some()
    }

    /// Sends a request. A submit with a retryable error is repeated with the same id.
    async fn send_with_retries(&mut self, question: ClientRequest) {
        for _ in 0..TRIES_MAX {
            let (cluster, checker) = (self.cluster.clone(), self.checker.clone());
            let answer = send_once(&cluster, &checker, self.who, &mut self.rng, &question).await;
            let again = match &answer {
                ClientReply::Refused(reason) => request::is_retryable(reason),
                _ => false,
            };
            let submit = matches!(question, ClientRequest::Submit(_) | ClientRequest::Batch(_));
            if !again || !submit || self.should_stop() {
                return;
            }
            let pause = 1_000 + self.rng.below(800_000);
            tokio::time::sleep(Duration::from_micros(pause)).await;
        }
    }

    fn next(&mut self) -> Option<ClientRequest> {
        let weights = self.cluster.draw.load.weights;
        let total: u64 = weights.iter().sum();
        let mut draw = self.rng.below(total.max(1));
        let mut what = 0;
        while what < weights.len() - 1 && draw >= weights[what] {
            draw -= weights[what];
            what += 1;
        }
        let now = wall(&self.cluster.draw).as_micros();
        let pick = self.rng.below(self.known.len().max(1) as u64) as usize;
        let old = self.known.get(pick).cloned();
        let id = old.as_ref().map(|task| task.id.clone());
        Some(match what {
            0 => self.submit(When::Now),
            1 => self.submit(When::About(now)),
            2 => self.submit(When::Recurring(now)),
            3 => {
                let count = log_uniform(&mut self.rng, 2, 60);
                ClientRequest::Batch((0..count).map(|_| self.task(When::Now)).collect())
            }
            4 => ClientRequest::Submit(Box::new(old?)),
            5 => {
                let mut other = old?;
                other.payload = Bytes::from_static(b"\"another payload\"");
                ClientRequest::Submit(Box::new(other))
            }
            6 => ClientRequest::Cancel(id?),
            7 => ClientRequest::Get(id?),
            8 => ClientRequest::Wait(id?, self.rng.below(4_000) as i64),
            9 => ClientRequest::Trigger(id?),
            10 => ClientRequest::Delete(id?, self.rng.chance(1, 2)),
            _ if self.rng.chance(1, 2) => ClientRequest::List,
            _ => ClientRequest::Executions(id?),
        })
    }

    fn submit(&mut self, when: When) -> ClientRequest {
        ClientRequest::Submit(Box::new(self.task(when)))
    }

    fn task(&mut self, when: When) -> v1::TaskSpec {
        self.made += 1;
        let most = self.cluster.draw.load.payload_max;
        let task = specs::draw(&mut self.rng, self.who, self.made, most, when);
        if self.known.len() == KNOWN_MAX {
            self.known.swap_remove(0);
        }
        self.known.push(task.clone());
        task
    }
}
