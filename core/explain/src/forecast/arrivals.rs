//! Produces a model's one-off tasks in order of time, and repeats them if the model says so.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::spec::{NewTask, Schedule};
use dtask_core::time::Timestamp;

use super::{Arrival, ForecastError, Model};

/// An arrival's id is this character and its number. No client can submit such an id.
const PREFIX: char = '@';

/// The arrivals that are still to come.
pub(super) struct Arrivals<'m> {
    model: &'m Model,
    /// The first time and the index of each arrival, earliest first.
    order: Vec<(Timestamp, usize)>,
    /// The period in microseconds.
    period: Option<i64>,
    taken: usize,
}

impl<'m> Arrivals<'m> {
    pub(super) fn new(model: &'m Model, from: Timestamp) -> Result<Self, ForecastError> {
        let micros = |period: Duration| i64::try_from(period.as_micros()).unwrap_or(i64::MAX);
        let period = model.arrivals_repeat.map(micros).filter(|period| *period > 0);
        let templates = model.templates.len();
        let mut order = Vec::with_capacity(model.arrivals.len());
        for (index, arrival) in model.arrivals.iter().enumerate() {
            if arrival.template >= templates {
                return Err(ForecastError::UnknownTemplate { index: arrival.template, templates });
            }
            let offset = arrival.at.as_micros().saturating_sub(from.as_micros());
            let offset = period.map_or(offset, |period| offset.rem_euclid(period));
            if offset >= 0 {
                order.push((from.plus_micros(offset), index));
            }
        }
        order.sort_unstable();
        Ok(Self { model, order, period, taken: 0 })
    }

    /// The time and the unique number of the next arrival.
    pub(super) fn peek(&self) -> Option<(Timestamp, usize)> {
        let cycle = self.taken.checked_div(self.order.len())?;
        let (at, index) = self.order[self.taken % self.order.len()];
        let shift = if cycle == 0 { 0 } else { self.period?.saturating_mul(cycle as i64) };
        Some((at.plus_micros(shift), cycle * self.model.arrivals.len() + index))
    }

    /// Removes the next arrival if it is due by `now`, and returns it with its template's id.
    pub(super) fn pop(&mut self, now: Timestamp) -> Option<(&'m str, NewTask)> {
        let (_, number) = self.peek().filter(|(at, _)| *at <= now)?;
        self.taken += 1;
        let arrival = &self.model.arrivals[number % self.model.arrivals.len()];
        let template = &self.model.templates[arrival.template];
        let mut task = template.clone();
        task.id = format!("{PREFIX}{number}").into();
        task.schedule = Schedule::Now;
        if !arrival.key.is_empty() {
            task.profile.key = arrival.key.clone();
        }
        Some((&template.id, task))
    }
}

/// The template id and the arrival of a task that [`Arrivals::pop`] created.
pub(super) fn origin<'m>(model: &'m Model, id: &str) -> Option<(&'m str, &'m Arrival)> {
    let number: usize = id.strip_prefix(PREFIX)?.parse().ok()?;
    let arrival = &model.arrivals[number.checked_rem(model.arrivals.len())?];
    Some((&model.templates[arrival.template].id, arrival))
}
