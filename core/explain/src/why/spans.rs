//! Builds lists of spans: merges equal neighbors, absorbs short gaps, overlays one list with
//! another, and limits the length.

use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::state::view::WaitCode;

use super::source::{Reader, Source};
use super::{Claim, Code, Doubt, SPANS_MAX, Span};

/// The leader samples waits once a second, so a shorter one has no recorded reason.
pub(super) const RESOLUTION: Duration = Duration::from_secs(1);
/// The longest time between two samples of a leader that keeps up. It has no reason if they differ.
pub(super) const SAMPLE_GAP: Duration = Duration::from_millis(1_250);
/// An unexplained wait that is shorter than this is the usual cost of starting an attempt.
const START_DELAY: Duration = Duration::from_millis(100);

/// At most [`SPANS_MAX`] spans. If there are more, they lose their details before any is left out.
pub(super) fn limited<S: Source>(reader: &mut Reader<'_, S>, mut spans: Vec<Span>) -> Vec<Span> {
    if spans.len() > SPANS_MAX {
        for span in core::mem::take(&mut spans) {
            match (spans.last_mut(), span.code) {
                (Some(last), Code::Wait(code)) if last.code == span.code => {
                    last.possible.extend(span.possible);
                    last.possible.sort_unstable();
                    last.possible.dedup();
                    (last.to, last.actor) = (span.to, None);
                    let mut claims = last.claims.iter().chain(&span.claims);
                    let caveat = claims.find(|it| matches!(it, Claim::Caveat(_))).cloned();
                    last.claims = [Claim::Waited(code)].into_iter().chain(caveat).collect();
                    last.via.clear();
                    last.tasks.clear();
                }
                _ => spans.push(span),
            }
        }
    }
    if let Some(to) = spans.last().map(|span| span.to).filter(|_| spans.len() > SPANS_MAX) {
        let from = spans[SPANS_MAX - 1].from;
        spans.truncate(SPANS_MAX - 1);
        spans.push(Span { from, to, ..Span::unknown(Doubt::TooManySpans) });
        reader.partial = true;
    }
    spans
}

/// Appends a span that is not empty, or extends the last one if only their times differ.
pub(super) fn push(spans: &mut Vec<Span>, span: Span) {
    match spans.last_mut() {
        _ if span.from >= span.to => {}
        Some(last) if *last == (Span { from: last.from, to: last.to, ..span.clone() }) => {
            last.to = span.to;
        }
        Some(_) | None => spans.push(span),
    }
}

/// Adds each unknown span that lies between two samples to a wait next to it, but never to a pause
/// or a suspension that has ended, because its end is exact. Drops it if it is the only span. The
/// sample in which the holders changed likewise counts toward the next holders.
pub(super) fn absorb_short_gaps(spans: &mut Vec<Span>) {
    let is_extensible = |span: &Span| match span.code {
        Code::Wait(WaitCode::PausedTask | WaitCode::PausedQueue | WaitCode::PausedCluster) => false,
        Code::Wait(WaitCode::Sleep | WaitCode::Event | WaitCode::Children) => false,
        Code::Wait(_) | Code::Unknown => true,
        Code::Running => false,
    };
    let mut rest = core::mem::take(spans).into_iter().peekable();
    while let Some(span) = rest.next() {
        let length = span.to.since(span.from);
        match (rest.peek_mut(), spans.last_mut()) {
            _ if length >= SAMPLE_GAP => push(spans, span),
            (Some(next), _)
                if next.code == span.code && span.tasks.is_empty() && !next.tasks.is_empty() =>
            {
                next.from = span.from;
            }
            _ if span.code != Code::Unknown => push(spans, span),
            (Some(next), _) if next.code != Code::Running => next.from = span.from,
            // No start follows that would show that the last reason lasted.
            (None, Some(_)) if length >= START_DELAY => push(spans, span),
            (_, Some(last)) if is_extensible(last) => last.to = span.to,
            (Some(next), _) if length < START_DELAY => next.from = span.from,
            (None, None) if length < RESOLUTION => {}
            _ => push(spans, span),
        }
    }
}

/// Replaces each part of the selected spans that one of `waits` covers. An earlier wait wins.
pub(super) fn overlay(
    own: Vec<Span>,
    waits: &[Span],
    selects: impl Fn(&Span) -> bool,
) -> Vec<Span> {
    let mut spans = Vec::new();
    for span in own {
        let waits = if selects(&span) { waits } else { &[] };
        let edges = waits.iter().flat_map(|it| [it.from, it.to]);
        let mut edges: Vec<_> = edges.filter(|it| (span.from..span.to).contains(it)).collect();
        edges.extend([span.from, span.to]);
        edges.sort_unstable();
        let shown = |at| waits.iter().position(|it| (it.from..it.to).contains(at));
        let mut parts: Vec<_> = edges.iter().map(|at| (*at, shown(at))).collect();
        parts.dedup_by_key(|(_, wait)| *wait);
        let ends = parts.iter().skip(1).map(|(at, _)| *at).chain([span.to]);
        for (&(from, wait), to) in parts.iter().zip(ends) {
            // The edges of a wait are imprecise, so a short rest of it may be wholly wrong.
            let wait = wait.map(|index| &waits[index]);
            let wait =
                wait.filter(|it| (it.from, it.to) == (from, to) || to.since(from) >= SAMPLE_GAP);
            push(&mut spans, Span { from, to, ..wait.unwrap_or(&span).clone() });
        }
    }
    spans
}
