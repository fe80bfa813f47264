//! The reference planner's division of `http` classes by the URL prefixes that workers allow. It
//! reads every ready run's payload in each plan.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::id::RecordRef;
use dtask_core::leader::dispatch::Pairing;
use dtask_core::leader::workers::sessions::Sessions;
use dtask_core::spec::destination::HTTP_KIND;
use dtask_core::state::{ClassId, ReadyRun, State};

/// The runs of a class that the same workers can take.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Whole,
    /// The `http` runs whose payload has no destination.
    Unreadable,
    /// Those whose destination has this longest known prefix.
    Under(Box<str>),
}

/// The prefixes of all workers that this leader has seen.
#[derive(Debug, Default)]
pub(super) struct Prefixes(BTreeSet<Box<str>>);

/// The destination of a simulated `http` task, whose payload is that destination in quotes.
pub fn read_destination(payload: &[u8]) -> Option<String> {
    Some(str::from_utf8(payload).ok()?.strip_prefix('"')?.strip_suffix('"')?.to_owned())
}

/// S145: a worker that lists its allowed URLs gets no run for another one.
pub(super) fn s145_worker_allows_url(pairing: &Pairing, state: &State, sessions: &Sessions) {
    let session = sessions.id_of(pairing.instance).and_then(|id| sessions.session(id));
    if let Some(urls) = session.and_then(|it| it.hello.urls.as_deref())
        && let Some(destination) = state.request_of(pairing.target).and_then(read_destination)
    {
        assert!(urls.allows(&destination), "S145: {pairing:?} sends to {destination}");
    }
}

impl Prefixes {
    pub(super) fn learn(&mut self, sessions: &Sessions) {
        for urls in sessions.iter().filter_map(|(_, session)| session.hello.urls.as_deref()) {
            self.0.extend(urls.prefixes().map(Box::from));
        }
    }

    pub(super) fn splits(&self, kind: &str) -> bool {
        kind == HTTP_KIND && !self.0.is_empty()
    }

    pub(super) fn part_of(&self, state: &State, run: RecordRef) -> Part {
        if self.0.is_empty() {
            return Part::Whole;
        }
        let Some(payload) = state.request_of(run) else { return Part::Whole };
        let Some(destination) = read_destination(payload) else { return Part::Unreadable };
        let covering = self.0.iter().filter(|prefix| destination.starts_with(&***prefix));
        Part::Under(covering.max_by_key(|prefix| prefix.len()).cloned().unwrap_or_default())
    }

    /// The parts of a class of this type. Unless it is whole, each lists its runs in order.
    pub(super) fn parts(
        &self,
        state: &State,
        class: ClassId,
        kind: &str,
    ) -> BTreeMap<Part, Vec<ReadyRun>> {
        if !self.splits(kind) {
            return [(Part::Whole, Vec::new())].into();
        }
        let mut parts = BTreeMap::<Part, Vec<ReadyRun>>::new();
        for run in state.ready(class) {
            parts.entry(self.part_of(state, run.target)).or_default().push(run);
        }
        parts
    }
}
