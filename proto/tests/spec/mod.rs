//! The JSON of a task spec, its steps and the explanation of a run.

use bytes::Bytes;
use dtask_proto::v1::{self, *};

use super::{NINE, golden};

pub(super) fn spec() -> TaskSpec {
    TaskSpec {
        id: "report".into(),
        name: "Nightly report".into(),
        r#type: "exec".into(),
        payload: Bytes::from_static(b"{\"argv\":[\"report\"],\"big\":18446744073709551616}"),
        queue: "mail".into(),
        priority: Some(9),
        at: None,
        every: None,
        starts_at: None,
        cron_expr: "30 2 * * 1-5".into(),
        timezone: "Europe/Paris".into(),
        dst_gap: v1::DstGap::Next.into(),
        dst_fold: v1::DstFold::First.into(),
        misfire: v1::Misfire::FireOnce.into(),
        catch_up: Some(5_400_000),
        overlap: v1::Overlap::Allow.into(),
        max_retries: Some(0),
        backoff: v1::Backoff::Fixed.into(),
        backoff_base: Some(1_500),
        backoff_max: Some(600_000),
        no_retry_exit: vec![2, 64],
        timeout: Some(86_400_000),
        key: "customer-7".into(),
        owner: "billing".into(),
        tags: [("team".to_owned(), "mail".to_owned())].into(),
        ends_at: Some(NINE),
        except: vec!["12-25".into(), "2027-01-04".into()],
        max_runs: Some(200),
        pause_after_failures: Some(3),
        jitter: Some(90_000),
        ..TaskSpec::default()
    }
}

#[test]
fn steps() {
    let (name, after) = ("load".to_owned(), vec!["extract".to_owned()]);
    let step = Step {
        name: name.clone(),
        r#type: "exec".into(),
        payload: Bytes::from_static(br#"{"argv":["load"]}"#),
        after: after.clone(),
        on_upstream_failure: OnUpstreamFailure::Only.into(),
        require: [("gpu".into(), "a100".into())].into(),
        queue_timeout: Some(300_000),
        delivery: Delivery::AtMostOnce.into(),
        ..Step::default()
    };
    golden("Step", &step);
    let (status, task_id) = (TaskStatus::Failed.into(), "report~7~load".into());
    let stands = StepState {
        name,
        after,
        status,
        task_id,
        execution_id: Some(9),
        reason: "exit code 1".into(),
    };
    golden("StepState", &stands);
    golden("Graph", &Graph { task_id: "report".into(), run: Some(3), steps: vec![stands] });
    golden("GetGraphRequest", &GetGraphRequest { id: "report".into(), run: Some(3) });
}

#[test]
fn events_and_journals() {
    let event = SendEventRequest {
        id: "order".into(),
        name: "approval".into(),
        value: r#"{"by":"ann"}"#.into(),
        run: Some(3),
        if_waiting: true,
        request_id: "r1".into(),
        retry: true,
    };
    golden("SendEventRequest", &event);
    golden("SendEventResponse", &SendEventResponse { outcome: EventOutcome::Buffered.into() });
    let (task_id, page_token) = ("order".to_owned(), String::new());
    let list = ListJournalRequest { task_id, run: Some(3), page_size: Some(10), page_token };
    golden("ListJournalRequest", &list);
    let change = JournalChange {
        at: NINE,
        name: "month/3/approval".into(),
        kind: "event".into(),
        action: "waiting".into(),
        due_at: Some(NINE + 1_500_000),
        execution_id: Some(41),
        ..JournalChange::default()
    };
    golden("JournalChange", &change);
    let page = ListJournalResponse { changes: vec![change], run: 3, ..Default::default() };
    golden("ListJournalResponse", &page);
}

#[test]
fn explanation() {
    let (id, at) = ("report".to_owned(), "2026-01-05T10:00".to_owned());
    golden("ExplainTaskRequest", &ExplainTaskRequest { id, at, run: None, stale: true });
    let span = RunSpan {
        from: NINE,
        to: NINE + 1_500_000,
        code: "no_free_slot".into(),
        message: "2 of 2 slots taken".into(),
        actor: String::new(),
        tasks: vec!["reindex".into()],
        possible: vec!["key_limit".into()],
    };
    golden("RunSpan", &span);
    let response = ExplainTaskResponse {
        task_id: "report".into(),
        summary: "run 3 failed".into(),
        run: Some(super::run()),
        spans: vec![span],
        partial: true,
        timezone: "Europe/Paris".into(),
    };
    golden("ExplainTaskResponse", &response);
}
