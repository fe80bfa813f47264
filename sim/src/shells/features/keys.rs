//! Submits tasks that share a few unique keys (S111) and concurrency keys (S21). The checks use the
//! keys that the client has sent, so they also fail if a key never reaches the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::api::Accepted;
use dtask_core::frame::Assignment;
use dtask_core::id::{InstanceId, Token};
use dtask_core::state::view::TaskStatus;
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;
use dtask_worker::{HandlerError, Handlers, TaskError, TaskHandle};

use super::client::{FeatureClient, ending, task};
use crate::check::{Verdict, Violation, hold};
use crate::shells::coverage;
use crate::shells::monitor::Monitor;
use crate::shells::request::ClientRequest;
use crate::shells::worker::Script;

/// The type of the tasks, and their queue.
const KEYED: &str = "keyed";
/// The number of different keys of each kind.
const KEYS: u64 = 2;

/// The tasks that the client has sent, and the handlers that have started.
#[derive(Debug, Default)]
pub(super) struct KeyRecord {
    specs: BTreeMap<String, v1::TaskSpec>,
    /// The limit of each concurrency key.
    per_key: u32,
    /// The concurrency key and the worker of each running handler that has a key.
    running: BTreeMap<Token, (String, InstanceId)>,
}

pub(super) async fn run(client: &mut FeatureClient) -> Verdict {
    let per_key = 1 + client.rng.below(2) as u32;
    client.books().features.keys.per_key = per_key;
    if per_key > 1 {
        let (name, per_key) = (KEYED.to_owned(), Some(per_key));
        client.call_until_ok(&v1::LimitQueueRequest { name, per_key, ..Default::default() }).await;
    }
    let mut accepted = Vec::new();
    while client.has_faults() {
        let specs = Vec::from_iter((0..=client.rng.below(4)).map(|_| next_task(client)));
        accepted.extend(client.submit(&specs).await);
        s111_unfinished_tasks_share_no_key(&client.books())?;
        if let Some(id) = accepted.last().filter(|_| client.rng.chance(1, 5)) {
            client.send(&ClientRequest::Cancel(id.clone())).await;
        }
        client.sleep(3_000).await;
    }
    // A key that is never released would hold its tasks forever.
    let has_ended = |books: &Monitor, id: &str| ending(books.chain.ledger(), id).is_some();
    client.wait_until(|books| accepted.iter().all(|id| has_ended(books, id))).await;
    Ok(())
}

/// Draws and records a task with a unique key, a concurrency key or both.
fn next_task(client: &mut FeatureClient) -> v1::TaskSpec {
    let id = format!("keyed-{}", client.books().features.keys.specs.len());
    let mut spec = v1::TaskSpec { queue: KEYED.to_owned(), ..task(id, KEYED, 0) };
    let (rng, kinds) = (&mut client.rng, [(true, false), (false, true), (true, true)]);
    let (is_unique, is_limited) = kinds[rng.below(3) as usize];
    if is_unique {
        spec.unique = format!("file-{}", rng.below(KEYS));
        spec.unique_for = rng.chance(1, 4).then_some(2_000);
    }
    if is_limited {
        spec.key = format!("customer-{}", rng.below(KEYS));
    }
    client.books().features.keys.specs.insert(spec.id.clone(), spec.clone());
    spec
}

fn s111_unfinished_tasks_share_no_key(books: &Monitor) -> Verdict {
    let mut holders = BTreeMap::new();
    for (id, spec) in books.features.keys.specs.iter().filter(|it| !it.1.unique.is_empty()) {
        if books.chain.ledger().find(id).is_some_and(|(_, task)| task.done.is_none()) {
            let other = holders.insert(&spec.unique, id);
            hold!("S111", other.is_none(), "{id} and {other:?} both hold {}", spec.unique);
        }
    }
    Ok(())
}

/// S111: a submit that a client sees answered with another id has met that task as the holder of
/// its unique key.
pub(in crate::shells) fn s111_client_is_told_the_holder(
    books: &mut Monitor,
    spec: &v1::TaskSpec,
    (holder, created): (&str, bool),
) -> Verdict {
    let ledger = books.chain.ledger();
    let shares_key =
        books.features.keys.specs.get(holder).is_some_and(|it| it.unique == spec.unique);
    let found = ledger.find(holder).filter(|_| shares_key);
    let (Some((serial, record)), Ok(task)) = (found, new_task(spec.clone(), String::new)) else {
        let detail = format!("{} with the key {} is answered with {holder}", spec.id, spec.unique);
        return Err(Violation::new("S111", detail));
    };
    let accepted = Accepted {
        new: created,
        holder: Some(holder.into()),
        serial,
        status: TaskStatus::Waiting,
        created_at: record.created_at(),
        next_run_at: None,
    };
    ledger.s111_reply_names_the_holder(&task, &accepted)?;
    books.seen.hit(coverage::HOLDER_NAMED);
    Ok(())
}

pub(super) fn register(handlers: Handlers, script: &Script) -> Result<Handlers, HandlerError> {
    script.register(handlers, KEYED, run_task)
}

/// Removes a handler from [`KeyRecord::running`] when it returns or dies with its worker.
struct KeyGuard(Script, Token);

impl Drop for KeyGuard {
    fn drop(&mut self) {
        self.0.books().features.keys.running.remove(&self.1);
    }
}

async fn run_task(script: Script, handle: TaskHandle) -> Result<Bytes, TaskError> {
    let _guard = KeyGuard(script.clone(), handle.assignment.token);
    {
        let mut books = script.books();
        let verdict = s21_key_limits_its_handlers(&mut books, script.instance, &handle.assignment);
        books.record_verdict(verdict);
    }
    script.run(handle).await
}

/// S21: no more handlers run with one concurrency key than its limit allows. Those of a paused
/// worker do not count, because they do nothing and the pause can outlast their lease.
fn s21_key_limits_its_handlers(
    books: &mut Monitor,
    instance: InstanceId,
    given: &Assignment,
) -> Verdict {
    let spec = books.features.keys.specs.get(&*given.task_id);
    let Some(key) = spec.map(|spec| spec.key.clone()).filter(|key| !key.is_empty()) else {
        return Ok(());
    };
    books.features.keys.running.insert(given.token, (key.clone(), instance));
    let (KeyRecord { per_key, running, .. }, ledger) = (&books.features.keys, books.chain.ledger());
    let active = running.values().filter(|it| it.0 == key && !books.is_frozen(it.1)).count();
    hold!("S21", active <= *per_key as usize, "{key} has the limit {per_key}, but {running:?} run");
    let mut waiting = ledger.unfinished().filter(|(_, run)| run.open.is_none());
    if waiting.any(|(_, run)| *run.profile.key == *key && ledger.is_key_full(run)) {
        books.seen.hit(coverage::HELD_BY_KEY);
    }
    Ok(())
}
