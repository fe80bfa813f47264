//! Contract case for the change events that each transaction records for watchers.

use dtask_history::read::ChangeEvents;
use dtask_proto::v1;
use prost::Message as _;

use super::*;

pub(crate) async fn change_events_are_ordered_and_the_oldest_expire<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let reader = db.reader();
    assert_eq!(reader.changes(0).await, Ok(None));
    db.writer.store(&db.task_batch(1, 3)).await.expect("stored");
    db.writer.store(&db.task_batch(4, 4)).await.expect("stored");
    let decode = |changes: Result<Option<ChangeEvents>, _>| {
        let changes = changes.expect("readable").expect("there are some");
        let events = v1::WatchEventsResponse::decode(changes.events).expect("ours").events;
        let events: Vec<_> = events.into_iter().map(|event| (event.cursor, event.missed)).collect();
        (changes.first, changes.last, events)
    };
    assert_eq!(decode(reader.changes(0).await), (1, 3, [1, 2, 3].map(|it| (it, false)).into()));
    assert_eq!(decode(reader.changes(2).await).0, 1, "the rest of a transaction comes with it");
    assert_eq!(decode(reader.changes(3).await), (4, 4, vec![(4, false)]));
    assert_eq!(reader.changes(4).await, Ok(None));
    // A gap becomes one event. This one is long enough to expire all earlier events.
    let dropped = DroppedRows { tasks: 0, runs: 0, attempts: 0 };
    let gap = Some(HistoryGap { from: 5, to: 200_000, dropped });
    db.writer.store(&HistoryBatch { gap, ..db.batch(4, 200_000) }).await.expect("stored");
    assert_eq!(decode(reader.changes(0).await), (5, 200_000, vec![(200_000, true)]));
}
