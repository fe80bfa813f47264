//! Derives why the queued runs of a class wait, from the ledger and the model of the sessions, and
//! compares the wait reason of a task with that (S27).

use std::collections::BTreeSet;

use dtask_core::id::{RecordRef, Serial};
use dtask_core::limits::POSITION_MAX;
use dtask_core::spec::WorkerRequirements;
use dtask_core::spec::workflows::steps;
use dtask_core::state::view::{TaskStatus, TaskView, WaitCode};
use dtask_core::state::{ClassId, ReadyRun};

use super::sessions::Session;
use super::{Facts, mentions};
use crate::check::{Verdict, hold};

/// The queued runs of one class, and the workers that can run them.
pub(super) struct Line<'a> {
    pub queue: &'a str,
    pub kind: &'a str,
    pub needs: &'a WorkerRequirements,
    /// All its runs, in dispatch order.
    pub runs: Vec<ReadyRun>,
    pub responding: Vec<&'a Session>,
    /// The names of the workers that do not respond. If none responds, also of the lost ones.
    pub silent: BTreeSet<&'a str>,
}

impl<'a> Facts<'a> {
    pub(super) fn line(&self, class: ClassId) -> Option<Line<'a>> {
        let (queue, kind, needs) = self.state.names_of(class)?;
        let able = self.sessions.serving(queue, kind).filter(|it| it.meets(needs));
        let (silent, responding): (Vec<_>, Vec<_>) =
            able.partition(|it| it.is_silent(self.now.mono));
        let lost = self.sessions.lost.iter().filter(|it| it.serves(queue, kind) && it.meets(needs));
        let silent = silent.into_iter().chain(lost.filter(|_| responding.is_empty()));
        let silent = silent.map(|it| &*it.hello.name).collect();
        Some(Line {
            queue,
            kind,
            needs,
            runs: self.state.ready(class).collect(),
            responding,
            silent,
        })
    }

    /// What the runs of a line lack, if no pause or limit holds them. A silent worker counts as
    /// busy.
    pub(super) fn shortage(&self, line: &Line<'_>) -> WaitCode {
        let serving = || self.sessions.serving(line.queue, line.kind);
        if line.kind == steps::KIND || serving().any(|it| it.meets(line.needs)) {
            WaitCode::NoFreeSlot
        } else if serving().next().is_some() {
            WaitCode::NoWorkerForLabels
        } else {
            WaitCode::NoWorkerForType
        }
    }

    /// Whether a text names what no worker of a line has.
    pub(super) fn names_shortage(&self, text: &str, line: &Line<'_>) -> bool {
        let names_line = mentions(text, line.kind) && mentions(text, line.queue);
        let slots = (line.needs.extra_slots > 0).then(|| line.needs.slots().to_string());
        match self.shortage(line) {
            WaitCode::NoWorkerForType => names_line,
            WaitCode::NoWorkerForLabels => {
                names_line
                    && line.needs.require.iter().all(|label| mentions(text, label))
                    && slots.is_none_or(|slots| mentions(text, &slots))
            }
            _ => true,
        }
    }

    /// S27: the leader keeps a reason that follows from the log, and otherwise names what the
    /// task's newest queued run lacks. The position is that of this run in its line.
    pub(super) fn s27_leader_explains_the_wait(&self, view: &TaskView) -> Verdict {
        let TaskView { id, wait, .. } = view;
        let logged = self.state.find(id).and_then(|task| self.state.task_brief(task)?.wait);
        let logged = logged.filter(|it| {
            it.code != WaitCode::RateLimit || it.until.is_some_and(|until| until > self.now.wall)
        });
        let queued =
            self.ledger.unfinished_runs(view.serial).into_iter().rev().find_map(|serial| {
                let run =
                    RecordRef { slot: self.ledger.record(serial)?.slot, serial: Serial(serial) };
                Some((run, self.line(self.state.ready_class_of(run)?)?))
            });
        let position = queued.as_ref().and_then(|(run, line)| {
            let own = line.runs.iter().find(|it| it.target == *run)?;
            let is_ahead =
                |it: &&ReadyRun| (own.priority, it.sequence) < (it.priority, own.sequence);
            let position = 1 + line.runs.iter().filter(is_ahead).count();
            (position <= POSITION_MAX).then_some(position as u32)
        });
        let is_placed = wait.as_ref().is_none_or(|wait| wait.position == position);
        hold!("S27", is_placed, "{id} is at position {position:?}, but shows {wait:?}");
        let is_true = match (queued, wait) {
            (Some((_, line)), Some(wait))
                if logged.is_none() && view.status == TaskStatus::Ready =>
            {
                wait.code == self.shortage(&line) && self.names_shortage(&wait.message, &line)
            }
            (_, Some(wait)) => logged.is_some_and(|it| {
                (it.code, &it.message, it.until) == (wait.code, &wait.message, wait.until)
            }),
            (_, None) => logged.is_none() && view.status != TaskStatus::Ready,
        };
        hold!("S27", is_true, "{id} shows {wait:?}, with the workers {:?}", self.sessions.open);
        Ok(())
    }
}
