//! Checks the replies that clients receive after they have passed through the whole runtime: S7,
//! S8, S9, S13, S19 and S111.

use std::collections::BTreeMap;
use std::fmt::Debug;

use dtask_core::id::Token;
use dtask_proto::v1;
use dtask_proto::v1::TaskStatus;

use super::coverage;
use super::features::keys;
use super::monitor::Monitor;
use super::request::{ClientReply, ClientRequest};
use crate::check::ledger::RecordKind;
use crate::check::{Verdict, Violation, hold};

/// Checks each reply against the committed log and against the replies that clients received
/// earlier.
#[derive(Debug, Default)]
pub struct ReplyChecker {
    /// When each task id was first acknowledged.
    accepted: BTreeMap<String, u64>,
    /// How many replies have claimed to create each id.
    created: BTreeMap<String, u64>,
    /// When a client first saw the deletion of a finished task, by id and incarnation.
    deleted: BTreeMap<(String, u64), u64>,
    /// The final status of each one-off task and when a client first saw it, by id and incarnation.
    ended: BTreeMap<(String, u64), (i32, u64)>,
}

impl ReplyChecker {
    /// Returns the ids of all acknowledged tasks.
    pub fn accepted(&self) -> impl Iterator<Item = &String> {
        self.accepted.keys()
    }

    /// Checks the reply to a request that was sent at `asked_at`.
    pub fn check(
        &mut self,
        books: &mut Monitor,
        asked_at: u64,
        question: &ClientRequest,
        answer: &ClientReply,
    ) -> Verdict {
        match (question, answer) {
            (_, ClientReply::Refused(reason)) => self.refused(books, asked_at, question, reason),
            (ClientRequest::Submit(spec), ClientReply::Accepted(results)) => {
                self.submitted(books, std::slice::from_ref(spec), results)
            }
            (ClientRequest::Batch(specs), ClientReply::Accepted(results)) => {
                self.submitted(books, specs, results)
            }
            (
                ClientRequest::Get(id)
                | ClientRequest::Cancel(id)
                | ClientRequest::Trigger(id)
                | ClientRequest::Delete(id, _),
                ClientReply::Task(task),
            ) => {
                hold!("S9", task.id == *id, "asked of {id}, told of {}", task.id);
                let linearizable = matches!(question, ClientRequest::Get(_));
                if matches!(question, ClientRequest::Delete(..)) {
                    let record = books.chain.ledger().record(task.incarnation);
                    if record.is_some_and(|record| record.deleted && record.done.is_some()) {
                        let key = (task.id.clone(), task.incarnation);
                        self.deleted.entry(key).or_insert_with(super::clock::at);
                    }
                }
                self.task(books, task, linearizable.then_some(asked_at))
            }
            (ClientRequest::Wait(id, _), ClientReply::Waited(done, task)) => {
                hold!("S9", task.id == *id, "waited for {id}, told of {}", task.id);
                if *done {
                    let over =
                        books.chain.ledger().record(task.incarnation).is_some_and(|record| {
                            record.done.is_some()
                                || matches!(
                                    record.kind,
                                    RecordKind::Recurring { .. } | RecordKind::Rerun { .. }
                                )
                        });
                    hold!("S13", over, "{id} is said to have ended and the log says otherwise");
                }
                self.task(books, task, Some(asked_at))
            }
            (ClientRequest::List, ClientReply::Tasks(tasks)) => {
                tasks.iter().try_for_each(|task| self.task(books, task, Some(asked_at)))
            }
            (ClientRequest::Executions(id), ClientReply::Executions(rows)) => {
                for row in rows {
                    hold!("S9", row.task_id == *id, "asked of {id}, told of {}", row.task_id);
                    let known = books.chain.ledger().attempt(Token(row.id)).is_some();
                    hold!("S8", known, "execution {} was never opened", row.id);
                }
                Ok(())
            }
            _ => Err(Violation::new("S9", format!("{question:?} is answered {answer:?}"))),
        }
    }

    fn submitted(
        &mut self,
        books: &mut Monitor,
        specs: &[impl std::borrow::Borrow<v1::TaskSpec>],
        results: &[Result<(String, bool), String>],
    ) -> Verdict {
        hold!("S9", specs.len() == results.len(), "{} answers", results.len());
        for (spec, result) in specs.iter().zip(results) {
            let Ok((id, created)) = result else { continue };
            let spec: &v1::TaskSpec = spec.borrow();
            let wanted = &spec.id;
            if id != wanted && !spec.unique.is_empty() {
                keys::s111_client_is_told_the_holder(books, spec, (id, *created))?;
                continue;
            }
            hold!("S9", id == wanted, "submitted {wanted}, told of {id}");
            let known = books.chain.ledger().find(id).is_some();
            hold!("S7", known, "{id} is acknowledged and the log does not hold it");
            self.accepted.entry(id.clone()).or_insert_with(super::clock::at);
            if *created {
                let times = self.created.entry(id.clone()).or_default();
                *times += 1;
                // Each deletion allows the id to be created once more.
                let lives = books.chain.ledger().records().filter(|(_, record)| {
                    *record.id == **id && !matches!(record.kind, RecordKind::Run { .. })
                });
                let lives = lives.count() as u64;
                hold!("S9", *times <= lives, "{id} is said to be created {times} times of {lives}");
            }
        }
        Ok(())
    }

    /// Checks a task in a reply. `asked_at` is set if the reply must be linearizable.
    fn task(&mut self, books: &Monitor, task: &v1::Task, asked_at: Option<u64>) -> Verdict {
        let found = books.chain.ledger().record(task.incarnation);
        let Some(record) = found else {
            let detail = format!("task {} (incarnation {}) never was", task.id, task.incarnation);
            return Err(Violation::new("S8", detail));
        };
        hold!("S8", *record.id == *task.id, "incarnation {} is not {}", task.incarnation, task.id);
        let over = [TaskStatus::Succeeded, TaskStatus::Failed, TaskStatus::Cancelled]
            .iter()
            .any(|status| *status as i32 == task.status);
        let Some(asked_at) = asked_at.filter(|_| matches!(record.kind, RecordKind::OneOff)) else {
            return Ok(());
        };
        let key = (task.id.clone(), task.incarnation);
        let gone = self.deleted.get(&key).is_some_and(|heard| *heard < asked_at);
        hold!("S19", !gone, "{} was deleted and is found when asked at {asked_at}", task.id);
        let before = self.ended.get(&key).copied();
        hold!(
            "S13",
            before.is_none_or(|(status, heard)| status == task.status || asked_at < heard),
            "{} had ended as {before:?} and is {} when asked at {asked_at}; the log says {:?}, \
             told {:?}",
            task.id,
            task.status,
            record.done,
            task.last_run
        );
        if over {
            hold!("S13", record.done.is_some(), "{} is said to have ended", task.id);
            self.ended.entry(key).or_insert((task.status, super::clock::at()));
        }
        Ok(())
    }

    /// Checks an error. Internal and validation errors never occur, and an acknowledged task is
    /// found unless it was deleted, even while the history database is unavailable (P8.6).
    fn refused(
        &mut self,
        books: &mut Monitor,
        asked_at: u64,
        question: &ClientRequest,
        reason: &str,
    ) -> Verdict {
        s9_refusal_is_not_a_bug(question, reason)?;
        if reason == "ID_CONFLICT" {
            books.seen.hit(coverage::CONFLICT_REFUSED);
        }
        let id = match question {
            ClientRequest::Get(id) | ClientRequest::Wait(id, _) => id,
            _ => return Ok(()),
        };
        let heard = self.accepted.get(id).is_some_and(|at| *at < asked_at);
        if heard && reason == "NOT_FOUND" {
            // The deleted task may be an earlier one with this id.
            let mut records = books.chain.ledger().records();
            let deleted = records.any(|(_, record)| *record.id == **id && record.deleted);
            hold!("S19", deleted, "{id} was acknowledged, is not deleted, and is not found");
        }
        Ok(())
    }
}

/// S9: no request fails with an internal or a validation error, because all of them are valid.
pub(super) fn s9_refusal_is_not_a_bug(request: &impl Debug, reason: &str) -> Verdict {
    let ours = ["INTERNAL", "JSON_INVALID", "FIELD_INVALID", "METHOD_NOT_ALLOWED"];
    let fault = ours.iter().any(|word| reason.contains(word));
    hold!("S9", !fault, "{request:?} is refused as {reason}");
    Ok(())
}
