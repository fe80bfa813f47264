//! Finds the run that a question selects: the latest one, one by number, or the one of a time.

use alloc::format;
use alloc::string::String;

use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;

use super::nearby::{existed_at, read_near};
use super::source::{Reader, Source};
use super::{Finding, Found, Outline, Select, absence, calendars};

pub(super) async fn find<S: Source>(reader: &mut Reader<'_, S>) -> Result<Found, S::Error> {
    let question = reader.question;
    let number = match question.select {
        Select::At(at) => return find_at(reader, at).await,
        Select::Latest if question.task.runs_count == 0 => return Ok(absence::no_runs(question)),
        Select::Latest => question.task.runs_count,
        Select::Run(run) => run.0,
    };
    let run = reader.runs(number, 1).await?.into_iter().find(|run| run.view.run.0 == number);
    Ok(match run {
        Some(run) => Found::Run(run, String::new()),
        None => Found::Nothing(
            Finding::Unknown,
            format!("history does not have run {number}: it has expired or was never stored"),
        ),
    })
}

async fn find_at<S: Source>(reader: &mut Reader<'_, S>, at: Timestamp) -> Result<Found, S::Error> {
    let nearby = read_near(reader, at).await?;
    if let Some(run) = nearby.due_in_minute() {
        // An earlier fire time of the minute may have been skipped with a run of the past.
        if run.view.scheduled_for > at
            && nearby.fires()[0].is_some_and(|it| it.view.reason.contains(';'))
            && let skipped @ Found::Run(..) = absence::explain(reader, &nearby).await?
        {
            return Ok(skipped);
        }
        reader.outline = Outline::default();
        return Ok(Found::Run(run.clone(), String::new()));
    }
    if let Some((to, moved)) = calendars::recorded_move(reader, &nearby.minute()).await? {
        let question = reader.question;
        let note = format!("the fire time moved to {}", question.zoned(to));
        return Ok(match read_near(reader, to).await?.fires() {
            [Some(run), _] if run.view.scheduled_for == to => {
                Found::Run(run.clone(), "the fire time moved: ".into())
            }
            _ => {
                let origin = moved.describe(|at| question.time(at));
                let summary = format!("{note}, but history lacks that run, which was {origin}");
                Found::Nothing(Finding::Calendar, summary)
            }
        });
    }
    let absent = absence::explain(reader, &nearby).await?;
    let unfinished = nearby.runs.iter().rev().filter(|run| {
        at >= reader.question.task.created_at
            && existed_at(&run.view, at)
            && run.view.finished_at.map_or(!reader.is_stale(run), |end| end > at)
    });
    let (oldest, kept) = (
        unfinished.clone().next(),
        unfinished.clone().find(|run| run.view.status != TaskStatus::Skipped),
    );
    Ok(match (absent, oldest) {
        // The run that a pause has skipped does not show that the fire time had moved.
        (Found::Nothing(Finding::Calendar, why), Some(run))
            if run.view.status == TaskStatus::Skipped =>
        {
            Found::Run(run.clone(), why + "; ")
        }
        (Found::Nothing(..), Some(run)) => {
            let run = kept.unwrap_or(run).clone();
            reader.outline = Outline::default();
            Found::Run(run, String::new())
        }
        (found, _) => found,
    })
}
