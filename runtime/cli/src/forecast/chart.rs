//! `dtask forecast --svg`: draws the slots in use and the depth of each queue over time.

use std::fmt::Write as _;
use std::ops::Range;

use dtask_core::time::Timestamp;

use super::table::{LINES_MAX, Report};
use crate::show::out::{counted, sanitize};

const WIDTH: usize = 960;
const PLOT_WIDTH: f64 = 410.0;
const PLOT_HEIGHT: f64 = 90.0;
const HEAD_HEIGHT: usize = 64;
const ROW_HEIGHT: usize = 160;
/// The distances between time labels, in minutes. The first that gives at most 7 labels is used.
const STEPS: [i64; 14] = [1, 2, 5, 15, 30, 60, 120, 240, 720, 1_440, 2_880, 10_080, 40_320, 80_640];

const STYLE: &str = "text{font:12px sans-serif;fill:#444}.name{font-weight:bold;font-size:14px;\
    fill:#111}.grid{stroke:#ddd;fill:none}.forecast{fill:#9ec5ee;stroke:#1f66b0}\
    .baseline{fill:none;stroke:#c2570c;stroke-dasharray:3 2}";

/// Returns an SVG document with one row for each of the deepest queues.
pub(super) fn svg(report: &Report, period: &Range<Timestamp>) -> String {
    let rows = report.queue_rows();
    let height = HEAD_HEIGHT + ROW_HEIGHT * rows.len().min(LINES_MAX);
    let mut legend = format!(
        "Highest value in each interval, median of {}. Times are in UTC.",
        counted(report.trials, "trial")
    );
    if report.baseline.is_some() {
        legend += " Blue area: with the changes. Dashed orange line: baseline.";
    }
    if rows.len() > LINES_MAX {
        let _ = write!(legend, " The {LINES_MAX} deepest of {} queues are shown.", rows.len());
    }
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' \
         viewBox='0 0 {WIDTH} {height}'>\n<style>{STYLE}</style>\n\
         <rect width='100%' height='100%' fill='#fff'/>\n\
         <text class='name' x='16' y='24'>Forecast from {} to {}</text>\n\
         <text x='16' y='44'>{legend}</text>\n",
        report.from, report.to,
    );
    for (row, (name, before, after)) in rows.iter().take(LINES_MAX).enumerate() {
        let top = HEAD_HEIGHT + ROW_HEIGHT * row;
        let _ = writeln!(svg, "<text class='name' x='16' y='{}'>{}</text>", top + 14, escape(name));
        for (left, title, values, baseline) in [
            (56, "slots in use", &after.slots, before.as_ref().map(|it| &it.slots)),
            (530, "runs waiting", &after.depth, before.as_ref().map(|it| &it.depth)),
        ] {
            let plot = plot(title, values, baseline.map_or(&[], |it| it), period);
            let _ = writeln!(svg, "<g transform='translate({left} {})'>\n{plot}</g>", top + 40);
        }
    }
    svg + "</svg>\n"
}

fn plot(title: &str, values: &[u64], baseline: &[u64], period: &Range<Timestamp>) -> String {
    let peak = values.iter().chain(baseline).copied().max().unwrap_or(0).max(1);
    let mut svg = format!(
        "<text y='-6'>{title}</text><text x='-6' y='8' text-anchor='end'>{peak}</text>\
         <text x='-6' y='{PLOT_HEIGHT}' text-anchor='end'>0</text>\
         <rect class='grid' width='{PLOT_WIDTH}' height='{PLOT_HEIGHT}'/>\n"
    );
    let (start, end) = (period.start.as_micros(), period.end.as_micros());
    let mut steps = STEPS.iter().map(|minutes| minutes * 60_000_000);
    let step = steps.find(|step| end - start <= 7 * step).unwrap_or(end - start);
    let format = if step % 86_400_000_000 == 0 {
        "%d %b"
    } else if end - start > 86_400_000_000 {
        "%a %H:%M"
    } else {
        "%H:%M"
    };
    for at in (start + (-start).rem_euclid(step)..end).step_by(step as usize) {
        let x = PLOT_WIDTH * (at - start) as f64 / (end - start) as f64;
        let label = jiff::Timestamp::from_microsecond(at).map(|it| it.strftime(format).to_string());
        let _ = writeln!(
            svg,
            "<path class='grid' d='M{x:.1} 0V{PLOT_HEIGHT}'/>\
             <text x='{x:.1}' y='{}' text-anchor='middle'>{}</text>",
            PLOT_HEIGHT + 16.0,
            label.unwrap_or_default(),
        );
    }
    for (class, values) in [("forecast", values), ("baseline", baseline)] {
        let (mut path, mut x) = (format!("M0 {PLOT_HEIGHT}"), 0.0);
        for equal in values.chunk_by(|a, b| a == b) {
            x += PLOT_WIDTH * equal.len() as f64 / values.len() as f64;
            let _ =
                write!(path, "V{:.1}H{x:.1}", PLOT_HEIGHT * (1.0 - equal[0] as f64 / peak as f64));
        }
        let _ = writeln!(svg, "<path class='{class}' d='{path}V{PLOT_HEIGHT}'/>");
    }
    svg
}

/// Escapes text for an element's content, and replaces the characters that XML does not allow.
fn escape(text: &str) -> String {
    let text = sanitize(text).replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
