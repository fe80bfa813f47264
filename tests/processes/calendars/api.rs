//! Creating, reading, changing and deleting calendars, and who may do so.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::process::{dtask, run_cli};
use serde_json::{Value, json};

use crate::calendars::fixture::{Dev, Http, column, schedule};

const NOW: &str = "2089-03-31T00:00:00Z";
const PUT: &str = "PUT /v1/calendars/bank";
const NONE: &Value = &Value::Null;

#[test]
fn calendar_round_trips_and_changes_only_if_its_conditions_hold() -> Result<()> {
    let dev = Dev::start(NOW)?;
    dev.with("if-match: *").refused(PUT, &json!({}), "REVISION_MISMATCH", "calendar \"bank\"")?;
    let given = json!({
        "weekdays": ["sun-tue"], "covers_until": "forever",
        "dates": [{"date": "2089-04-01", "through": "2089-04-02", "name": "Ostern, \"früh\""}],
        "windows": [{"from": "2089-11-24T18:00:00+01:00", "until": "2089-11-29T06:00:00Z"}],
    });
    let stored = dev.with("if-none-match: *").put_calendar("bank", &given)?;
    assert_eq!(stored["weekdays"], json!(["mon", "tue", "sun"]));
    assert_eq!(column(&stored["dates"], "date"), json!(["2089-04-01", "2089-04-02"]));
    assert_eq!(stored["windows"][0]["from"], "2089-11-24T17:00:00Z");
    assert_eq!(dev.put_calendar("bank", &stored)?, stored, "a response is a valid request");
    let read = dev.send("GET /v1/calendars/bank", None)?;
    assert_eq!((&*read.etag, &read.body), ("\"1\"", &stored));
    let listed = &dev.get("/v1/calendars")?["calendars"][0];
    assert_eq!((&listed["dates"], &listed["date_count"]), (&json!([]), &json!(2)));

    for header in ["if-none-match: *", "if-match: \"2\"", "if-match: \"17.1\"", "if-match: odd"] {
        dev.with(header).refused(PUT, &json!({}), "REVISION_MISMATCH", "calendar")?;
    }
    assert_eq!(dev.send(PUT, Some(""))?.status, 400, "a forgotten body removes nothing");
    assert_eq!(dev.with("if-match: \"7\", W/\"1\"").send(PUT, Some("{}"))?.etag, "\"2\"");
    let audit = dev.get("/v1/audit?act=set_calendar")?;
    assert!(audit["entries"][0]["detail"].to_string().contains("removed 2089-04-01"), "{audit}");
    assert_eq!(dev.ok("DELETE /v1/calendars/bank", NONE)?["revision"], 2);
    for line in ["GET /v1/calendars/bank", "DELETE /v1/calendars/bank"] {
        dev.refused(line, NONE, "NOT_FOUND", "calendar \"bank\"")?;
    }
    Ok(())
}

#[test]
fn invalid_calendars_are_refused_and_the_largest_is_accepted() -> Result<()> {
    let dev = Dev::start(NOW)?;
    let date = |date: &str, through: &str| json!({"dates": [{"date": date, "through": through}]});
    for (calendar, text) in [
        (date("01-01", "12-31"), "closes all of the next 366 days"),
        (date("2089-01-01", "2095-01-01"), "more than 2000"),
        (date("2089-02-30", ""), "2089-02-30"),
        (json!({"weekdays": ["work"]}), "not a weekday"),
        (json!({"windows": [{"from": NOW}]}), "lacks `from` or `until`"),
        (json!({"name": "other"}), "the URL path has"),
        (json!({"holidays": []}), "holidays"),
    ] {
        dev.refused(PUT, &calendar, "FIELD_INVALID", text)?;
    }
    dev.refused("PUT /v1/calendars/a%20b", &json!({}), "FIELD_INVALID", "name")?;
    assert_eq!(dev.get("/v1/calendars")?["calendars"], json!([]));

    let name = "🎄".repeat(128);
    let dates = json!([{"date": "1990-01-01", "through": "1995-06-23", "name": name}]);
    let until = "1991-01-01T00:00:00Z";
    let window =
        |n| json!({"from": format!("1990-01-01T00:00:00.{n:03}Z"), "until": until, "name": name});
    let windows: Value = (0..500).map(window).collect();
    let largest = json!({"dates": dates, "windows": windows, "covers_until": "forever"});
    let stored = dev.put_calendar("bank", &largest)?;
    assert_eq!((&stored["date_count"], &stored["window_count"]), (&json!(2_000), &json!(500)));
    // Python's `json.dumps` escapes every character that is not ASCII.
    let escaped = serde_json::to_string_pretty(&stored)?.replace('🎄', "\\ud83c\\udf84");
    assert_eq!(dev.send(PUT, Some(&escaped))?.etag, "\"1\"");
    Ok(())
}

#[test]
fn calendar_cannot_be_deleted_until_no_schedule_names_it() -> Result<()> {
    let dev = Dev::start(NOW)?;
    let (task, patch) = (schedule("close", "0 9 * * *", NONE), "PATCH /v1/tasks/close");
    dev.refused("POST /v1/tasks", &task, "FIELD_INVALID", "calendar bank does not exist")?;
    dev.put_calendar("bank", &json!({}))?;
    let sundays = schedule("never", "0 9 * * sun", NONE);
    dev.refused("POST /v1/tasks", &sundays, "FIELD_INVALID", "close every fire time")?;
    dev.submit("close", "0 9 * * *", &json!({"on_closed": "next", "business_day": -1}))?;
    assert_eq!(dev.get("/v1/calendars/bank")?["schedules"], json!(["close"]));
    dev.refused("DELETE /v1/calendars/bank", NONE, "CALENDAR_IN_USE", "1 in all: close")?;

    let fields = |task: &Value| json!([task["calendars"], task["on_closed"], task["business_day"]]);
    assert_eq!(fields(&dev.ok(patch, &json!({"priority": 1}))?), json!([["bank"], "next", -1]));
    dev.refused(patch, &json!({"calendars": null}), "FIELD_INVALID", "business_day")?;
    dev.ok(patch, &json!({"business_day": null}))?;
    let entry = &dev.get("/v1/audit?act=update")?["entries"][0];
    assert_eq!(fields(&entry["before"]), json!([["bank"], "next", -1]));
    assert_eq!(fields(&dev.ok(patch, &json!({"calendars": []}))?), json!([[], null, null]));
    dev.ok("DELETE /v1/calendars/bank", NONE).map(drop)
}

#[test]
fn every_node_keeps_tokens_to_their_namespace_and_scope() -> Result<()> {
    let mut cluster = Cluster::new(2)?;
    let key = cluster.folder().join("cluster.key").display().to_string();
    ensure!(dtask().args(["cluster", "key", &key]).output()?.status.success(), "it makes a key");
    cluster
        .ids()
        .for_each(|id| cluster.options(id).args = vec!["--cluster-key".into(), key.clone()]);
    cluster.start_all()?;
    let token = |name: &str, options: &str| {
        let file = cluster.folder().join(name).display().to_string();
        let words = ["--cluster-key", &key, "token", "create", name, "--out", &file];
        let words: Vec<_> = words.into_iter().chain(options.split(' ')).collect();
        let (status, text) = run_cli(&cluster.servers(), &words)?;
        ensure!(status == 0, "{text}");
        let text = std::fs::read_to_string(file)?;
        let secret = text.split('"').find(|word| word.starts_with("dtask_")).context("a token")?;
        Ok(format!("authorization: Bearer {secret}"))
    };
    let tokens = [
        token("shop", "--role submit --namespace shop")?,
        token("reader", "--role read --namespace shop")?,
        token("mail", "--role submit --queue shop/mail")?,
        token("plain", "--role submit --queue mail")?,
        token("root", "--role admin")?,
    ];
    let ca = cluster.folder().join("ca.pem");
    std::fs::write(
        &ca,
        dtask()
            .args(["--cluster-key", &key, "--server", &cluster.servers(), "cluster", "ca"])
            .output()?
            .stdout,
    )?;
    for id in cluster.ids() {
        let node = Http::new(cluster.http_port(id), Some(ca.clone()));
        let [shop, reader, mail, plain, root] = tokens.each_ref().map(|token| node.with(token));
        cluster.until("the newest level", Duration::from_secs(60), |_| {
            Ok((root.send("GET /v1/cluster", None)?.body["level"] == dtask_tests::LEVEL)
                .then_some(()))
        })?;
        root.put_calendar("office", &json!({}))?;
        assert_eq!(shop.put_calendar("bank", &json!({}))?["name"], "bank");
        let task = shop.submit(&format!("pay{id}"), "0 9 * * *", &json!({"type": "pay"}))?;
        assert_eq!(task["calendars"], json!(["bank"]));
        let fields = json!({"calendars": ["office"], "on_closed": "next"});
        let mut unnamed = schedule("", "0 9 * * *", &fields);
        unnamed.as_object_mut().map(|it| it.remove("id"));
        let resent = root.with("idempotency-key: once").ok("POST /v1/tasks", &unnamed)?;
        assert_eq!(resent["id"], "once", "a forwarded request equals a direct one");
        assert_eq!(root.ok("PATCH /v1/tasks/once", &fields)?["notify"], json!({}));

        let names =
            |who: &Http| who.get("/v1/calendars").map(|it| column(&it["calendars"], "name"));
        assert_eq!(names(&root)?, json!(["office", "shop/bank"]));
        assert_eq!(names(&root.with("dtask-namespace: shop"))?, json!(["bank"]));
        assert_eq!((names(&mail)?, names(&plain)?), (json!(["bank"]), json!(["office"])));
        assert_eq!(reader.get("/v1/calendars/bank")?["schedules"], json!([format!("pay{id}")]));
        let seen = mail.get("/v1/calendars/bank")?;
        assert_eq!((&seen["schedules"], &seen["schedule_count"]), (&json!([]), &json!(1)));
        let preview = "/v1/cron?expr=@daily&calendars";
        mail.get(&format!("{preview}=bank"))?;
        root.get(&format!("{preview}=shop/bank"))?;
        for path in ["/v1/calendars/shop%2Fbank", &format!("{preview}=shop/bank")] {
            plain.refused(&format!("GET {path}"), NONE, "FORBIDDEN", "another namespace")?;
        }
        shop.refused("GET /v1/calendars/office", NONE, "NOT_FOUND", "calendar")?;

        reader.refused(PUT, &json!({"owner": "me"}), "FORBIDDEN", "submit")?;
        for who in [&mail, &plain] {
            who.refused(PUT, &json!({"owner": "me"}), "FORBIDDEN", "changing a calendar")?;
        }
        mail.refused("DELETE /v1/calendars/bank", NONE, "FORBIDDEN", "changing a calendar")?;
        shop.refused("DELETE /v1/calendars/bank", NONE, "CALENDAR_IN_USE", "pay")?;
        shop.ok(&format!("POST /v1/tasks/pay{id}/cancel"), &json!({}))?;
        shop.ok("DELETE /v1/calendars/bank", NONE)?;
    }
    Ok(())
}
