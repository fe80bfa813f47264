//! Tests that the list of upcoming fire times agrees with their counts.

use serde_json::{Value, json};

use super::http::call;
use super::nodes::TestCluster;

#[tokio::test]
async fn list_and_counts_agree_on_a_late_start_and_an_excluded_day() {
    let cluster = TestCluster::start(1, None);
    cluster.leader().await;
    for schedule in [
        json!({"type": "noop", "cron_expr": "0 * * * *", "starts_at": "2090-12-25T12:00:00Z"}),
        json!({"type": "noop", "cron_expr": "* * * * * *", "except": ["12-25"]}),
    ] {
        let made = call(&cluster, 0, "POST /v1/tasks", "", &schedule.to_string()).await;
        assert_eq!(made.status, 201, "{}", made.text);
    }
    let span = "GET /v1/fires?from=2090-12-24T23:59:00Z&to=2090-12-26T00:01:00Z";
    let list = call(&cluster, 0, &format!("{span}&page_size=1000"), "", "").await;
    let counts = call(&cluster, 0, &format!("{span}&step=1m"), "", "").await;
    let counted = counts.body["counts"].as_array().into_iter().flatten().filter_map(Value::as_u64);
    // Hourly from noon to midnight, plus every second of the minutes before and after the excluded
    // day.
    let expected = 13 + 60 + 60;
    assert_eq!(list.body["fires"].as_array().map(Vec::len), Some(expected), "{}", list.text);
    assert_eq!(counted.sum::<u64>(), expected as u64, "{}", counts.text);
    cluster.stop_all().await;
}
