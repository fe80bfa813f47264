//! Questions over all tasks.

use axum::extract::State;
use dtask_proto::v1;

use super::edge::{Answer, Problem, answer};
use super::input::Pairs;
use super::{Surface, input};
use crate::service::Call;

pub(super) async fn troubles(State(surface): State<Surface>) -> Answer {
    answer(&surface.calls.troubles(Call::default()).await.map_err(Problem)?)
}

pub(super) async fn fires(State(surface): State<Surface>, pairs: Pairs) -> Answer {
    if names(&pairs, "step") {
        let request: v1::CountFiresRequest = input::query(&pairs, &[])?;
        return answer(&surface.calls.count_fires(request).await.map_err(Problem)?);
    }
    let request: v1::ListFiresRequest = input::query(&pairs, &[])?;
    answer(&surface.calls.fires(request).await.map_err(Problem)?)
}

/// Whether a query says something of a field: some paths have two questions.
fn names(pairs: &Pairs, field: &str) -> bool {
    let fields = pairs.0.as_deref().unwrap_or_default().split('&');
    fields.into_iter().any(|said| said.split('=').next() == Some(field))
}

pub(super) async fn cron(State(surface): State<Surface>, pairs: Pairs) -> Answer {
    let request: v1::ExplainCronRequest = input::query(&pairs, &[])?;
    answer(&surface.calls.cron(&request).await.map_err(Problem)?)
}

/// The latest runs of the tasks that are named; or what ended badly, of all.
pub(super) async fn runs(State(surface): State<Surface>, pairs: Pairs) -> Answer {
    if names(&pairs, "task_id") {
        let request: v1::LatestRunsRequest = input::query(&pairs, &[])?;
        return answer(&surface.calls.latest_runs(request).await.map_err(Problem)?);
    }
    let request: v1::ListBadRunsRequest = input::query(&pairs, &[])?;
    answer(&surface.calls.bad_runs(request).await.map_err(Problem)?)
}

pub(super) async fn errors(State(surface): State<Surface>, pairs: Pairs) -> Answer {
    let request: v1::ListErrorsRequest = input::query(&pairs, &[])?;
    answer(&surface.calls.errors(request).await.map_err(Problem)?)
}

pub(super) async fn acts(State(surface): State<Surface>, pairs: Pairs) -> Answer {
    let request: v1::ListAuditRequest = input::query(&pairs, &[])?;
    answer(&surface.calls.acts(request).await.map_err(Problem)?)
}

pub(super) async fn stats(State(surface): State<Surface>, pairs: Pairs) -> Answer {
    let request: v1::GetStatsRequest = input::query(&pairs, &[])?;
    answer(&surface.calls.stats(request).await.map_err(Problem)?)
}
