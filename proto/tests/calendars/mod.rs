//! The JSON of calendars.

use dtask_proto::v1::*;

use super::{NINE, golden};

#[test]
fn calendars_match_their_golden_files() {
    let (date, through) = ("2026-04-03".into(), "2026-04-06".into());
    let date = ClosedDate { date, through, name: "Easter".into() };
    golden("ClosedDate", &date);
    let window =
        ClosedWindow { from: Some(NINE), until: Some(NINE + 1_000_000), name: "Freeze".into() };
    golden("ClosedWindow", &window);
    let calendar = Calendar {
        name: "bank".into(),
        owner: "billing".into(),
        weekdays: vec!["mon-fri".into()],
        dates: vec![date],
        windows: vec![window],
        covers_until: "2027-06-30".into(),
        revision: 2,
        updated_at: Some(NINE),
        runs_out_after: "2027-06-30".into(),
        date_count: 4,
        window_count: 1,
        schedule_count: 1,
        schedules: vec!["report".into()],
        end_is_ignored: true,
    };
    golden("Calendar", &calendar);
    golden("ListCalendarsRequest", &ListCalendarsRequest {});
    golden("ListCalendarsResponse", &ListCalendarsResponse { calendars: vec![calendar.clone()] });
    golden("GetCalendarRequest", &GetCalendarRequest { name: "bank".into() });
    let put = PutCalendarRequest { calendar: Some(calendar), revision: Some(2) };
    golden("PutCalendarRequest", &put);
    golden("DeleteCalendarRequest", &DeleteCalendarRequest { name: "bank".into() });
}
