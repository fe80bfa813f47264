//! Tasks by the beginning of their id or name: what a person remembers of it.

use std::collections::BTreeSet;

use dtask_core::state::view::TaskView;
use dtask_proto::v1;

use super::list::Walk;
use crate::api::{Fault, views};
use crate::calls::Calls;
use crate::calls::page::{Place, Weight, cut};
use crate::ports::Found;

impl Calls {
    /// A page of them, in the order of the word that begins so. While the database is away, what is in
    /// memory.
    pub(in crate::calls) async fn found(
        &self,
        prefix: Box<str>,
        walk: Walk,
        place: Option<Place>,
    ) -> Result<v1::ListTasksResponse, Fault> {
        let after = match place {
            Some(Place::Walk(cursor)) => return self.walk(walk, cursor).await,
            Some(Place::Found(found)) => Some(found),
            Some(_) | None => None,
        };
        // The token of a page names its last row, before any filter.
        if self.would_find_others() {
            return self.walk(walk, 0).await;
        }
        let (history, mut partial) = self.readable(walk.stale).await?;
        let Some(history) = history else { return self.walk(walk, 0).await };
        let rows = history.found(&prefix, after, walk.limit + 1).await;
        let has_gone = rows.is_err();
        let rows = self.rows(rows, &mut partial);
        if has_gone {
            return self.walk(walk, 0).await;
        }
        let place = |(word, row): &(Box<str>, TaskView)| {
            let (word, created_at, id) = (word.clone(), row.created_at, row.id.clone());
            Place::Found(Found { word, created_at, id })
        };
        let (rows, mut next) = cut(rows, walk.limit, place);
        // One whose id and name both begin so shows once a page.
        let mut seen = BTreeSet::new();
        let mut rows: Vec<_> =
            rows.into_iter().filter(|(_, row)| seen.insert(row.id.clone())).collect();
        let brief = rows.iter().map(|(_, row)| row.clone()).collect();
        let Some(brief) = self.overlay(history, brief, &walk.filter).await? else {
            return self.walk(walk, 0).await;
        };
        let (mut tasks, mut weight) = (Vec::with_capacity(brief.len()), Weight::default());
        for row in brief {
            let Some(at) = rows.iter().position(|(_, found)| found.id == row.id) else { continue };
            let found = rows.remove(at);
            let Some(row) = self.in_view(row, walk.full).await? else { continue };
            let task = views::task(row);
            let heavy = weight.add(&task);
            tasks.push(task);
            if heavy && !rows.is_empty() {
                next = Some(place(&found));
                break;
            }
        }
        let next = next.map_or_else(String::new, |place| place.token(walk.fingerprint));
        Ok(v1::ListTasksResponse { tasks, next_page_token: next, partial })
    }
}
