//! Chooses the format of `/metrics` from the request's `Accept` header.

use prometheus_client::encoding::prometheus_text;

/// A text format for metrics. Both have the same metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    OpenMetrics,
    /// The classic Prometheus text format, version 0.0.4.
    Classic,
}

impl Format {
    /// Returns the classic format if the client prefers `text/plain`, and otherwise OpenMetrics.
    /// Takes the values of all `Accept` headers.
    pub fn negotiate<'a>(accept: impl IntoIterator<Item = &'a str>) -> Self {
        let ranges: Vec<_> = accept.into_iter().flat_map(|it| it.split(',')).map(range).collect();
        let classic = preference(&ranges, ["*/*", "text/*", "text/plain"]);
        let open = preference(&ranges, ["*/*", "application/*", "application/openmetrics-text"]);
        if classic.0 > 0.0 && classic > open { Self::Classic } else { Self::OpenMetrics }
    }

    pub const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Classic => prometheus_text::CONTENT_TYPE,
        }
    }
}

/// Splits a media range into its type and its weight. An invalid weight counts as 1.
fn range(text: &str) -> (&str, f32) {
    let mut parts = text.split(';').map(str::trim);
    let media_type = parts.next().unwrap_or_default();
    let weight = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
    let weight = weight.and_then(|q| q.parse().ok()).filter(|q| (0.0..=1.0).contains(q));
    (media_type, weight.unwrap_or(1.0))
}

/// The weight and position of the last of `names` that the client lists. The names are in order of
/// increasing specificity, so the position breaks a tie between equal weights.
fn preference(ranges: &[(&str, f32)], names: [&str; 3]) -> (f32, usize) {
    let weight = |(position, name): (usize, &&str)| {
        let matching = ranges.iter().filter(|(listed, _)| listed.eq_ignore_ascii_case(name));
        Some((matching.map(|(_, weight)| *weight).reduce(f32::max)?, position))
    };
    names.iter().enumerate().rev().find_map(weight).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::Format::{self, Classic, OpenMetrics};

    #[test]
    fn classic_format_is_sent_only_to_clients_that_prefer_it() {
        let prometheus = "application/openmetrics-text;version=1.0.0,application/openmetrics-text;\
                          version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        for (accept, expected) in [
            (&[][..], OpenMetrics),
            (&["*/*"], OpenMetrics),
            (&["application/json"], OpenMetrics),
            (&[prometheus], OpenMetrics),
            (&["text/plain, application/openmetrics-text"], OpenMetrics),
            (&["text/plain;q=0"], OpenMetrics),
            (&["text/plain;q=0, text/*"], OpenMetrics),
            (&["text/plain"], Classic),
            (&["Text/Plain; q=nan"], Classic),
            (&["text/plain, */*"], Classic),
            (&["text/plain;version=0.0.4;q=1,*/*;q=0.1"], Classic),
            (&["application/openmetrics-text;q=0, */*"], Classic),
            (&["application/openmetrics-text;q=0.2", "text/*;q=0.3"], Classic),
        ] {
            assert_eq!(Format::negotiate(accept.iter().copied()), expected, "{accept:?}");
        }
    }
}
