//! Tests of `dtask cron compare` against a node with another time zone database. The node reads one
//! zone's name as another zone, whose past rules stand in for the other database.

use std::net::TcpListener;

use dtask_core::spec::cron::{CronSchedule, DstEffect};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_proto::v1::overview_service_server::{OverviewService, OverviewServiceServer};
use dtask_proto::v1::task_service_server::TaskServiceServer;
use dtask_server::convert::spec::dst_policies;
use serde_json::{Value, json};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response};

use super::{MockNode, MockScript, Reply, unimplemented_status};
use crate::dtask;

/// A database that has the rules of `rules` under the name `zone`.
struct OtherDatabase {
    zone: &'static str,
    rules: &'static str,
}

macro_rules! overview_service {
    ($($unused:ident($request:ident) -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl OverviewService for OtherDatabase {
            async fn explain_cron(
                &self,
                request: Request<v1::ExplainCronRequest>,
            ) -> Reply<v1::ExplainCronResponse> {
                let fires = self.fires(request.get_ref());
                Ok(Response::new(v1::ExplainCronResponse { fires, ..Default::default() }))
            }

            $(async fn $unused(&self, _: Request<v1::$request>) -> Reply<v1::$response> {
                Err(unimplemented_status())
            })*
        }
    };
}

overview_service! {
    list_troubles(ListTroublesRequest) -> ListTroublesResponse;
    list_fires(ListFiresRequest) -> ListFiresResponse;
    count_fires(CountFiresRequest) -> CountFiresResponse;
    latest_runs(LatestRunsRequest) -> LatestRunsResponse;
    list_bad_runs(ListBadRunsRequest) -> ListBadRunsResponse;
    list_errors(ListErrorsRequest) -> ListErrorsResponse;
    list_audit(ListAuditRequest) -> ListAuditResponse;
    get_stats(GetStatsRequest) -> GetStatsResponse;
}

impl OtherDatabase {
    fn fires(&self, request: &v1::ExplainCronRequest) -> Vec<v1::Fire> {
        assert!(request.count() <= 1_000, "a node refuses {}", request.count());
        let zone = if request.timezone == self.zone { self.rules } else { &request.timezone };
        let (gap, fold) = dst_policies(request.dst_gap, request.dst_fold).expect("known policies");
        let calendar = CronSchedule::parse(&request.expr, zone, gap, fold).expect("a valid rule");
        let fires =
            calendar.annotated(Timestamp::from_micros(request.from())).map(|fire| v1::Fire {
                at: (fire.mark != Some(DstEffect::Skipped)).then_some(fire.at.as_micros()),
                local: fire.reading.local,
                ..v1::Fire::default()
            });
        fires.take(request.count() as usize).collect()
    }

    /// Serves the schedules on a free port, and returns the address.
    fn start(self, schedules: Vec<v1::Task>) -> String {
        let script = MockScript { schedules, ..MockScript::default() };
        let tasks = TaskServiceServer::new(MockNode(std::sync::Mutex::new(script).into()));
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        let address = listener.local_addr().expect("it is bound").to_string();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener).expect("a socket");
                let server = tonic::transport::Server::builder().add_service(tasks);
                let server = server.add_service(OverviewServiceServer::new(self));
                server
                    .serve_with_incoming(TcpListenerStream::new(listener))
                    .await
                    .expect("it serves");
            });
        });
        address
    }
}

fn schedule(expr: &str, zone: &str) -> v1::Task {
    let (id, cron_expr, timezone) = ("job".into(), Some(expr.into()), zone.into());
    v1::Task { id, cron_expr, timezone, ..v1::Task::default() }
}

/// The change of one schedule, if the node has `rules` for its zone. `Null` if there is none.
fn change(zone: &'static str, rules: &'static str, task: v1::Task) -> Value {
    change_in("2024", zone, rules, task)
}

fn change_in(year: &str, zone: &'static str, rules: &'static str, task: v1::Task) -> Value {
    let server = OtherDatabase { zone, rules }.start(vec![task]);
    let from = format!("--from={year}-01-10T00:00:00Z");
    let output = dtask(&server, &["cron", "compare", &from, "--limit=10000", "-o", "json"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    let report: Value = serde_json::from_slice(&output.stdout).expect(&errors);
    assert_eq!(report["differing_timezones"], json!([zone]));
    let change = report["changes"][0].clone();
    assert_eq!(output.status.code(), Some(i32::from(!change.is_null())), "{report}");
    change
}

/// Checks that the first changed fire time of `expr` is `times`, with the zones in both roles.
#[track_caller]
fn assert_moves(expr: &str, zones: [&'static str; 2], times: [&str; 2]) {
    for (own, other) in [(0, 1), (1, 0)] {
        let change =
            change_in(&times[1][..4], zones[own], zones[other], schedule(expr, zones[own]));
        assert_eq!([&change["this_binary"], &change["cluster"]], [times[own], times[other]]);
    }
}

#[test]
fn changed_offset_moves_the_next_fire_time() {
    let times = ["2024-01-10T09:00:00+01:00", "2024-01-10T09:00:00+00:00"];
    assert_moves("0 9 * * *", ["Europe/Paris", "Europe/London"], times);
}

#[test]
fn changed_transition_hour_is_found() {
    // The offsets are equal at every noon and midnight. Athens changed at 03:00, Chisinau at 02:00.
    let zones = ["Europe/Athens", "Europe/Chisinau"];
    assert_moves("30 2 * * *", zones, ["2019-03-31T02:30:00+02:00", "2019-03-31T03:00:00+03:00"]);
    assert_eq!(change_in("2019", zones[0], zones[1], schedule("0 9 * * *", zones[0])), Value::Null);
}

#[test]
fn temporary_offset_is_found() {
    // Casablanca was at +00:00 from 10 March to 14 April, and Lagos has no transitions.
    let times = ["2024-04-01T09:00:00+00:00", "2024-04-01T09:00:00+01:00"];
    assert_moves("0 9 1 * *", ["Africa/Casablanca", "Africa/Lagos"], times);
}

#[test]
fn frequent_schedule_is_compared_across_pages() {
    // Every 20 minutes is the same in both zones, until February ends.
    let times = ["2025-01-01T00:00:00+01:00", "2024-02-29T23:00:00+00:00"];
    assert_moves("*/20 * * 1,2 *", ["Europe/Paris", "Europe/London"], times);
    let change = |expr| change("Europe/Paris", "Europe/London", schedule(expr, "Europe/Paris"));
    assert_eq!(change("0 * * * *"), Value::Null);
    let undetermined = change("* * * * * *");
    assert_eq!(undetermined["change"], "undetermined");
    assert_eq!(undetermined["equal_until"], "2024-01-10T03:46:40+01:00");
}

#[test]
fn start_end_and_excluded_dates_limit_the_comparison() {
    let base = || schedule("0 9 1 * *", "Africa/Lagos");
    let march_20 = Some(Timestamp::from_seconds(1_710_892_800).as_micros());
    let may_1 = Some(Timestamp::from_seconds(1_714_521_600).as_micros());
    for unaffected in [
        v1::Task { ends_at: march_20, ..base() },
        v1::Task { starts_at: may_1, ..base() },
        v1::Task { except: vec!["04-01".into()], ..base() },
    ] {
        assert_eq!(change("Africa/Lagos", "Africa/Casablanca", unaffected), Value::Null);
    }
    let hourly = v1::Task { except: vec!["04-01".into()], ..schedule("0 * * * *", "Africa/Lagos") };
    let change = change("Africa/Lagos", "Africa/Casablanca", hourly);
    assert_eq!(change["cluster"], "2024-03-31T23:00:00+00:00");
}

#[test]
fn table_lists_moved_and_unsupported_schedules_only() {
    let named = |id: &str, expr, zone| v1::Task { id: id.into(), ..schedule(expr, zone) };
    let server = OtherDatabase { zone: "Europe/Paris", rules: "Europe/London" }.start(vec![
        named("report", "30 2 * * *", "Europe/Paris"),
        v1::Task { ends_at: Some(0), ..named("ended", "0 9 * * *", "Europe/Paris") },
        named("tokyo", "30 2 * * *", "Asia/Tokyo"),
        named("mars", "0 0 * * *", "Mars/Base"),
        v1::Task { cron_expr: None, ..named("interval", "", "UTC") },
    ]);
    let output = dtask(&server, &["cron", "compare", "--from=2024-01-10T00:00:00Z"]);
    let text = String::from_utf8_lossy(&output.stdout);
    let (head, rest) = text.split_once('\n').expect("several lines");
    assert!(head.starts_with("compared 4 cron schedules in 3 time zones"), "{text}");
    let expected = "\
time zones that differ: Europe/Paris, Mars/Base
TASK    CRON        TIME ZONE     FIRST CHANGE: CLUSTER      THIS BINARY
report  30 2 * * *  Europe/Paris  2024-01-10T02:30:00+00:00  2024-01-10T02:30:00+01:00
mars    0 0 * * *   Mars/Base     -                          unknown time zone \"Mars/Base\"
";
    assert_eq!((rest, output.status.code()), (expected, Some(1)));
}

#[test]
fn time_out_of_range_is_refused() {
    let (_, server) = MockNode::start(MockScript::default());
    let output = dtask(&server, &["cron", "compare", "--from", "9998-06-01T00:00:00Z"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && errors.contains("range"), "{errors}");
}
