//! Pagination: page sizes, and page tokens that record a list's filters and where it stopped.

use dtask_client::api::ApiError;
use dtask_core::api::DuePosition;
use dtask_core::id::{RunNumber, Serial, Token};
use dtask_core::time::Timestamp;
use dtask_history::read::{RunPosition, SearchPosition};
use dtask_proto::v1;
use prost::Message;

const PAGE_DEFAULT: u32 = 50;
pub(super) const PAGE_MAX: u32 = 1_000;

/// A page ends with the row that takes it over this size. With a largest row of 1 MB, it stays
/// below the default 4 MiB limit of gRPC clients.
const PAGE_BYTES: usize = 2 << 20;

/// Concurrent lookups of a page's payloads or outputs: one for each history database connection.
pub(super) const CONCURRENT_LOOKUPS: usize = 4;

/// The encoded size of a page so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PageSize(usize);

impl PageSize {
    /// Adds a row, and returns whether the page is now full.
    pub(super) fn add(&mut self, row: &impl Message) -> bool {
        self.0 += row.encoded_len();
        self.0 > PAGE_BYTES
    }
}

/// The position that a page token encodes. The next page starts after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PagePosition {
    /// A row of `tasks`, by creation time and id.
    Task(Timestamp, Box<str>),
    /// A task in a prefix search.
    Prefix(SearchPosition),
    /// A row of `runs`, by incarnation and run number.
    Run(u64, RunNumber),
    /// A run in the list of all tasks' runs.
    AnyRun(RunPosition),
    /// A row of `execution_logs`.
    Execution(Token),
    /// An audit entry, by time and change number.
    Audit(Timestamp, u64),
    /// A row of `dtask_journal`, by incarnation, run and change number.
    Journal(u64, RunNumber, u64),
    /// The cursor of a scan over live tasks.
    Scan(u64),
    /// A task's position in the order of next run times.
    NextRun(DuePosition),
}

pub(super) fn size(requested: Option<u32>) -> Result<u32, ApiError> {
    match requested {
        None | Some(0) => Ok(PAGE_DEFAULT),
        Some(size) if size <= PAGE_MAX => Ok(size),
        Some(size) => {
            let detail = format!("too many rows per page ({size})");
            Err(ApiError::invalid("page_size", detail, format!("use at most {PAGE_MAX}")))
        }
    }
}

/// Parses `order_by` for a list that is sorted by `column`. `default` applies if it is empty.
pub(super) fn newest_first(order: &str, column: &str, default: bool) -> Result<bool, ApiError> {
    match order.strip_prefix(column) {
        None if order.is_empty() => Ok(default),
        Some("" | " asc") => Ok(false),
        Some(" desc") => Ok(true),
        None | Some(_) => {
            let hint = format!("use `{column}` or `{column} desc`");
            Err(ApiError::invalid("order_by", format!("unsupported sort order {order:?}"), hint))
        }
    }
}

/// Whether a list shows payloads and outputs. It does unless the client asks for the brief view.
pub(super) fn is_full(view: i32) -> Result<bool, ApiError> {
    match v1::View::try_from(view) {
        Ok(v1::View::Brief) => Ok(false),
        Ok(v1::View::Unspecified | v1::View::Full) => Ok(true),
        Err(_) => {
            let detail = format!("this node does not recognize view {view}");
            Err(ApiError::invalid("view", detail, "upgrade the node, or omit the view"))
        }
    }
}

/// Truncates `rows` to `limit`, and returns the position of the next page if any were dropped.
pub(super) fn cut<T>(
    mut rows: Vec<T>,
    limit: u32,
    position: impl Fn(&T) -> PagePosition,
) -> (Vec<T>, Option<PagePosition>) {
    let limit = limit as usize;
    if rows.len() <= limit {
        return (rows, None);
    }
    rows.truncate(limit);
    let next = rows.last().map(position);
    (rows, next)
}

/// A checksum of a request's filters. Clear its page token and page size first.
pub(super) fn fingerprint(request: &impl Message) -> u32 {
    crc32c::crc32c(&request.encode_to_vec())
}

pub(super) fn foreign_token() -> ApiError {
    let hint = "omit the page token to start from the first page";
    ApiError::invalid("page_token", "does not match this list and its filters", hint)
}

impl PagePosition {
    pub fn token(&self, fingerprint: u32) -> String {
        match self {
            Self::Task(at, id) => format!("{fingerprint:08x}.t.{}.{id}", at.as_micros()),
            Self::Prefix(SearchPosition { text, created_at, id }) => {
                // A name can contain any character, and page tokens appear in URLs.
                let text = hex::encode(&**text);
                format!("{fingerprint:08x}.f.{text}.{}.{id}", created_at.as_micros())
            }
            Self::Run(incarnation, run) => format!("{fingerprint:08x}.r.{incarnation}.{run}"),
            Self::AnyRun(RunPosition { scheduled_for, task_id, incarnation, run }) => {
                let at = scheduled_for.as_micros();
                format!("{fingerprint:08x}.o.{at}.{incarnation}.{run}.{task_id}")
            }
            Self::Execution(token) => format!("{fingerprint:08x}.e.{token}"),
            Self::Audit(at, change) => format!("{fingerprint:08x}.a.{}.{change}", at.as_micros()),
            Self::Journal(incarnation, run, change) => {
                format!("{fingerprint:08x}.j.{incarnation}.{run}.{change}")
            }
            Self::Scan(cursor) => format!("{fingerprint:08x}.w.{cursor}"),
            Self::NextRun((at, serial)) => {
                format!("{fingerprint:08x}.m.{}.{serial}", at.as_micros())
            }
        }
    }

    /// Decodes a page token. An empty one means the first page. Fails if it is malformed, or
    /// belongs to a request with other filters.
    pub fn read(token: &str, fingerprint: u32) -> Result<Option<Self>, ApiError> {
        if token.is_empty() {
            return Ok(None);
        }
        let rest = token.strip_prefix(&format!("{fingerprint:08x}.")).ok_or_else(foreign_token)?;
        Self::parse(rest).map(Some).ok_or_else(foreign_token)
    }

    /// Like [`Self::read`], but accepts a page token from any view, because the view does not
    /// change the order of a list. `fingerprint` gives the request's fingerprint in a view.
    pub(super) fn read_in_any_view(
        token: &str,
        fingerprint: impl Fn(i32) -> u32,
    ) -> Result<Option<Self>, ApiError> {
        let read = |view: v1::View| Self::read(token, fingerprint(view.into()));
        read(v1::View::Brief)
            .or_else(|_| read(v1::View::Full))
            .or_else(|_| read(v1::View::Unspecified))
    }

    fn parse(rest: &str) -> Option<Self> {
        let (kind, rest) = rest.split_once('.')?;
        match kind {
            "t" => {
                let (at, id) = rest.split_once('.')?;
                Some(Self::Task(Timestamp::from_micros(at.parse().ok()?), id.into()))
            }
            "f" => {
                let mut words = rest.splitn(3, '.');
                let word = hex::decode(words.next()?).ok()?;
                Some(Self::Prefix(SearchPosition {
                    text: String::from_utf8(word).ok()?.into(),
                    created_at: Timestamp::from_micros(words.next()?.parse().ok()?),
                    id: words.next()?.into(),
                }))
            }
            "r" => {
                let (incarnation, run) = rest.split_once('.')?;
                Some(Self::Run(incarnation.parse().ok()?, RunNumber(run.parse().ok()?)))
            }
            "o" => {
                let mut words = rest.splitn(4, '.');
                Some(Self::AnyRun(RunPosition {
                    scheduled_for: Timestamp::from_micros(words.next()?.parse().ok()?),
                    incarnation: words.next()?.parse().ok()?,
                    run: RunNumber(words.next()?.parse().ok()?),
                    task_id: words.next()?.into(),
                }))
            }
            "e" => Some(Self::Execution(Token(rest.parse().ok()?))),
            "a" => {
                let (at, change) = rest.split_once('.')?;
                Some(Self::Audit(Timestamp::from_micros(at.parse().ok()?), change.parse().ok()?))
            }
            "j" => {
                let (incarnation, rest) = rest.split_once('.')?;
                let (run, change) = rest.split_once('.')?;
                let run = RunNumber(run.parse().ok()?);
                Some(Self::Journal(incarnation.parse().ok()?, run, change.parse().ok()?))
            }
            "w" => Some(Self::Scan(rest.parse().ok()?)),
            "m" => {
                let (at, serial) = rest.split_once('.')?;
                let at = Timestamp::from_micros(at.parse().ok()?);
                Some(Self::NextRun((at, Serial(serial.parse().ok()?))))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_token_round_trips() {
        for position in [
            PagePosition::Task(Timestamp::from_micros(-5), "a.b".into()),
            PagePosition::Run(7, RunNumber(2)),
            PagePosition::Prefix(SearchPosition {
                text: "Über uns. Alle".into(),
                created_at: Timestamp::from_micros(-5),
                id: "a.b".into(),
            }),
            PagePosition::AnyRun(RunPosition {
                scheduled_for: Timestamp::from_micros(-5),
                task_id: "a.b".into(),
                incarnation: 7,
                run: RunNumber(2),
            }),
            PagePosition::Execution(Token(9)),
            PagePosition::Audit(Timestamp::from_micros(-5), 7),
            PagePosition::Journal(7, RunNumber(2), 9),
            PagePosition::Scan(1 << 40),
            PagePosition::NextRun((Timestamp::from_micros(7), Serial(3))),
        ] {
            assert_eq!(PagePosition::read(&position.token(17), 17), Ok(Some(position)));
        }
    }

    #[test]
    fn page_token_for_other_filters_is_refused() {
        let token = PagePosition::Scan(3).token(17);
        for (token, fingerprint) in [(token.as_str(), 18), ("nonsense", 17), ("00000011.x.1", 17)] {
            let error = PagePosition::read(token, fingerprint).expect_err(token);
            assert_eq!(error.0.errors[0].field, "page_token");
        }
    }
}
