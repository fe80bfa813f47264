//! The errors with which handlers fail. Each has one of a few causes, and the details that differ
//! between its occurrences in real programs. S46 requires that errors are grouped by cause.

use std::collections::BTreeMap;

use dtask_core::api::pattern;
use dtask_core::id::Token;
use dtask_core::rng::Rng;

use super::World;
use super::names::pick;
use crate::check::{Verdict, hold};

/// Errors that look variable, but name their cause.
const CONSTANT: [&str; 8] = [
    "I/O error",
    "TCP/IP error",
    "psycopg2.OperationalError",
    "psycopg2.IntegrityError",
    "Http2Exception",
    "Http3Exception",
    "ERR_CONNECTION_DECLINED",
    "ERR_CONNECTION_OVERLOAD",
];

/// The cause and the text of the error of an attempt, if it fails.
pub(super) fn error_of(token: Token) -> (u64, String) {
    let rng = &mut Rng::new(token.0).fork("error");
    let (cause, number) = (rng.below(17), pick(rng, &[7, 42, 4_711, 65_536]));
    let path = pick(rng, &["/tmp", "out/report.csv", "a/b/c", "~/b", "C:\\a\\b"]);
    let (http, page) =
        (pick(rng, &["HTTP", "HTTP/1.1"]), pick(rng, &["", "/a/b", "/a?x=y", "?q=z"]));
    let time = pick(rng, &["Sat Dec 26 09:00:01", "Fri Jan  1 10:20:00", "2026-12-26T09:00:01.5Z"]);
    let id = pick(rng, &["cus_NffrFeUfNVHib", "cus_NfFrabcd", "cus_9s6", "0197f3ab-12cd"]);
    let text = match cause {
        0 | 1 => format!("exit code {}: no space left on {path}", cause + 1),
        2 | 3 => {
            format!("\n  {http} 50{cause} from https://api.example.com{page} (no body)\n{path}")
        }
        4 => format!("{http} 503 from https://mail.example.com{page} (no body)"),
        5 => format!("[{time}] lock is held after {number:>6} tries."),
        6 => {
            format!("no customer '{id}' for {}", pick(rng, &["ann@example.com", "bob@example.org"]))
        }
        7 => format!("rows {} are invalid", pick(rng, &["1, 2, 3", "17", "4, 5"])),
        8 => format!("error {} in job {number}", 1_000 + number),
        _ => CONSTANT[cause as usize - 9].into(),
    };
    (cause, text)
}

/// The class of an attempt's error. Some handlers have none, and some have one that is cut short.
pub(super) fn class_of(token: Token) -> Box<str> {
    match token.0 % 7 {
        0 | 1 => Box::default(),
        2 => format!("Long{token}{}", "é".repeat(130)).into(),
        _ => format!("shop.Error{token}").into(),
    }
}

impl World {
    /// S46: two errors in history have the same pattern exactly if they have the same cause.
    pub(super) fn s46_errors_are_grouped_by_cause(&self) -> Verdict {
        let (mut patterns, mut causes) = (BTreeMap::new(), BTreeMap::new());
        for row in self.history.attempts().filter(|row| !row.view.error.is_empty()).take(300) {
            let (cause, text) = error_of(row.view.token);
            if *row.view.error == *text {
                let own = pattern(&text);
                let group = patterns.entry(cause).or_insert_with(|| own.clone());
                let is_own = *group == own && *causes.entry(own.clone()).or_insert(cause) == cause;
                hold!(
                    "S46",
                    is_own,
                    "{text:?} has the pattern {own:?}; the groups are {patterns:?}"
                );
            }
        }
        Ok(())
    }
}
