//! S65: the documented limits and rules of input, as a table of cases.
//!
//! A line is `EXPECTED <- INPUT | INPUT …`, and an input is `name=value&name=value`. `EXPECTED` is
//! `ok` or the field that a refusal names, followed by words that the result must contain. `same`
//! means that all inputs have one result. An input with `{low..high}` must be accepted for the
//! numbers in that range, and refused just outside it. `ab×3` is `abbb`, and `a%×2` is `a000,a001`.

use dtask_core::rng::Rng;

use super::subjects::evaluate;
use crate::check::{Verdict, hold};

const CASES: &str = "\
id <- id=a×{1..128} | id=team/a×{1..123} | id=a×{1..32}/b | id=-a | id=é | id=A/b | id=-/b
id position_2 <- id=a b
name <- name=a×{..128} | name=é×{..128} | name=a\tb | name=\u{feff}a | name= a
type <- type=a×{1..128}
queue <- queue=a×{..128} | id=team/a&queue=a×{..123} | id=a/b&queue=c/d | id=a/b&queue=*
key <- key=a×{..128}
owner <- owner=a×{..128}
payload <- payload=a×{..1048576} | broadcast=&payload=a×{..16384}
broadcast <- broadcast=&type=steps
durable <- durable=&broadcast= | durable=&at_most_once=
priority <- priority={..9}
timeout 3650d <- timeout={1..315360000000}
max_retries <- max_retries={..10000}
backoff_base <- backoff_max=5000&backoff_base={0..5000}
no_retry_exit <- no_retry_exit=%×{..64} | no_retry_exit={-64..255}
tags <- tags=t%:v×{..32} | tags=a×{1..128}:v | tags=t:a×{..128} | tags=a=b:v | tags=<<:v
require <- require=t%:v×{..16} | require=a×{1..128}:v | require=t:a×{..128} | require=a=b:v
slots <- slots={1..10000} | of=hello&slots={1..10000}
queue_timeout <- queue_timeout={1000..}
deadline <- deadline={1..}
retain <- retain={3600000..} | of=settings&retain={3600000..}
after_task <- after=t%×{..100} | after=-b | after=a | id=t/a&after=a | id=t/a&after=u/b
after_task <- after=b&every=1000 | after=b&cron=@daily
on_upstream_failure <- on_failure=
unique <- unique=a×{..1024} | unique=a&every=1000
unique_for <- unique_for=1 | unique=a&unique_for={1..} | unique=a&retain=3600000&unique_for={1..3600000}
on_finish <- on_finish=a×{..128} | on_finish=exec
on_failure <- failure_hook=a×{..128} | failure_hook=http
hook_queue <- hook_queue=q | on_finish=h&hook_queue=a×{..128} | id=a/b&on_finish=h&hook_queue=c/d
hook_retries <- hook_retries=1 | on_finish=h&hook_retries={..10000}
lost_retries <- lost_retries={..10000} | at_most_once=&lost_retries=1
notify <- notify=late:http://a×{1..1993} | notify=late:secret:a×{1..128} | notify=late:secret:.a
notify <- notify=late:ftp://a | notify=late:http://a b | notify=late:secret:a/b | notify=node:http://a
late_after <- late_after=1000 | notify=late:http://a&late_after={1000..}
at <- at={-62135596800000000..253370764799999999}
starts_at <- starts_at=0 | every=1000&starts_at={-62135596800000000..253370764799999999}
ends_at <- ends_at=0 | every=1000&starts_at=5&ends_at={5..253370764799999999}
every <- every={1000..} | every=1000&at=0
every_from <- every_from= | cron=@daily&every_from=
except <- except=01-01 | every=1000&except=01-01 | cron=@daily&except=2%-01-01×{..366}
except <- cron=@daily&except=000{1..}-01-01 | cron=@daily&except=02-{10..29} | cron=@daily&except=1-1
except <- cron=@daily&except=2026-02-{10..28} | cron=@daily&except=+1-01
max_runs <- max_runs=1 | every=1000&max_runs={1..}
dst_gap <- dst_gap= | every=1000&dst_gap=
overlap <- overlap=skip&key=k | overlap=buffer_one | every=1000&misfire=fire_all&overlap=skip
overlap buffer_all <- overlap=buffer
postpone_max <- postpone_max=1 | key=k&overlap=buffer_latest&postpone_max={1..}
traceparent <- traceparent=00-1×32-0×16-01 | traceparent=00-0×32-1×16-01 | traceparent=ff-1×32-1×16-01
traceparent <- traceparent=00-A×32-1×16-01 | traceparent=00-1×32-1×16-01-a | traceparent=01-1×32-1×16-01a
tracestate <- tracestate=a | traceparent=01-1×32-1×16-01-a&tracestate=a×{..512}
tracestate <- traceparent=00-1×32-1×16-01&tracestate=é
timezone Europe/Paris? <- timezone=Pariss | timezone=europe-paris | timezone=Prais
timezone Etc/GMT-2 <- timezone=UTC+2 | timezone=+0200 | cron=@daily&timezone=+02:00
timezone Asia/Tokyo? <- timezone=JST | timezone=Tokio | timezone=xTokyo
timezone IANA <- timezone=Mumbai | timezone=Praix | timezone=Lmia | timezone=x1
cron_expr <- cron=0 ×{1..248}* * * * | cron=0 0 {1..29} 2 * | cron=0 0 L-{0..30} * * | cron=@often
cron_expr <- cron={0..59} * * * * | cron=*/{1..59} * * * * | cron=0 0 * * 1#{1..5} | cron=0 0 * *
cron_expr <- cron=0 5-{5..23} * * * | cron=0 0 * * L | cron=? 0 * * *
cron_expr <- cron=0×{1..9} * * * * | cron=1, * * * * | cron=+1 * * * * | cron=0 0 0 * * * {1970..2099}
cron_expr 8 <- cron=@daily;@daily;@daily;@daily;@daily;@daily;@daily;@daily;@daily
cron_expr 8 <- explain=@daily;@daily;@daily;@daily;@daily;@daily;@daily;@daily;@daily
cron_expr above 12 (field 4) <- cron=0 0 1 13 *
cron_expr below 1 (field 4) <- cron=0 0 0 0 1 *
cron_expr backwards <- cron=0 5-4 * * * | cron=0 0 * * 5-4
cron_expr quotation <- cron='0 0 * * *'
cron_expr EventBridge <- cron=cron(0 0 * * ? *)
cron_expr comment <- cron=0 0 * * * # nightly
cron_expr remove timezone UTC <- cron=CRON_TZ=UTC 0 0 * * * | cron=0 0 * * * UTC | cron=@daily UTC
cron_expr command <- cron=0 0 * * * /bin/true | cron=0 0 * * * echo a b | cron=@daily ./run
cron_expr valid value <- cron=0 0 0 * * mom 2030 | cron=0 UTC * * * | cron=0 0 0 * * mom
ok max_retries:_0 <- at_most_once=
ok max_retries:_10 <- durable=
ok backoff_max_ms:_700000 <- backoff_base=700000
same <- no_retry_exit=1,3 | no_retry_exit=3,1,3
same <- cron=@daily&except=01-01,02-02 | cron=@daily&except=02-02,01-01,02-02
same <- after=b,c | after=c,b,c
same <- id=t/a&after=u,v | id=t/a&after=t/v,u,v&queue=t/default
same <- notify=failure:http://a,late:http://b | notify=late:http://b,failure:http://a
same <- of=settings&notify=failure:http://a,late:http://b | of=settings&notify=late:http://b,failure:http://a
same <- of=settings&ui_url=http://a | of=settings&ui_url=http://a/
settings <- of=settings
ok Late, node:_Some <- of=settings&notify=late:http://a,node:http://b
notify <- of=settings&notify=node:http://a×{1..1993} | of=settings&notify=lost:http://a
ui_url <- of=settings&ui_url=http://a×{1..1993} | of=settings&ui_url=http:///a | of=settings&ui_url=http://a?b
node_fault_after <- of=settings&node_fault_after={1000..}
retain_existing <- of=settings&retain_existing= | of=settings&retain_existing=&retain=-1
ok retain_existing:_true <- of=settings&retain_existing=&retain=3600000
retain once <- of=settings&retain=-1&reset=retain | of=settings&reset=retain,retain
reset <- of=settings&reset=nothing
ok (\"a\",_None) (\"b\",_Some(1048576)) <- of=settings&quotas=b:1048576&reset=namespace_quotas.a
live_tasks_max <- of=settings&live_tasks_max={1..100000000}
namespace_quotas.a 1_MiB 1_TiB <- of=settings&quotas=a:{1048576..1099511627776}
namespace_quotas.a 0_bytes <- of=settings&quotas=a:0
namespace_quotas.a once <- of=settings&quotas=a:1048576&reset=namespace_quotas.a
namespace_quotas <- of=settings&quotas=a%:1048576×{..100}&retain=-1 | of=settings&quotas=a×{1..32}:1048576
namespace_quotas <- of=settings&quotas=a:1048576&configured=b%×{..999}
strict_dedup <- of=settings&retain=-1&strict_dedup=a%×{..100} | of=settings&strict_dedup=*,a×{..32}
steps <- of=steps&steps=s%×{..1000} | of=steps&steps=a&payload=a×1048576
steps <- of=steps&steps=s%×100&joins=j%×{..100}
steps a_after_b_after_a <- of=steps&steps=c:a,a:b,b:a
steps[0].name <- of=steps&steps=a×{1..40}: | of=steps&steps=-a
steps[1].name <- of=steps&steps=a,a
steps[0].after <- of=steps&steps=a:b
same <- of=steps&steps=a,b:a,c:b | of=steps&steps=c:b,b:a,a
rate <- rate={1..10}/ms | rate=1/{1..31622400000}ms | rate=5
rate pause <- rate=0/s
rate period <- rate=1/0s | rate=1/367d
same <- rate=5/m | rate=5 / 1m | rate=5/60s
duration <- duration={0..315360000000}ms | duration= | duration=1s1s | duration=1s1m | duration=1y
duration fraction write_1h30m <- duration=1.5h
duration space write_5m <- duration=5 minutes
duration without_a_unit <- duration=5 | duration=1m5
duration not_a_duration <- duration=m | duration=5+
duration negative <- duration=-5s
time offset <- time=2026-03-01T09:00:00 | end=2026-03-01
time range <- time=10000-01-01T00:00:00Z | time=9999-12-31T23:59:59Z
time not_a_time <- time=2026-13-01T00:00:00Z | time=tomorrow-ish | time=
same <- time=2026-03-01T22:59:59.999999Z | end=2026-03-01&timezone=Europe/Paris | end=2026-03-01T22:59:59.999999Z
ok 90061001_ms_is_1d1h1m1s1ms. <- duration=1d1h1m1s1ms | duration=25h61001ms
ok 0s. <- duration=0w
ok At_09:00,_09:30,_12:00,_12:30,_17:00_and_17:30. <- explain=30,0,0 9,17,12 * * *
ok At_09:00:05. <- explain=5 0 9 * * *
ok Every_minute. Every_second. Every_5th_second. <- explain=* * * * *;* * * * * *;*/5 * * * * *
ok Every_5th_minute_of_hours_9_through_17. <- explain=*/5 9-17 * * *
ok At_minutes_0_and_45_of_every_hour. <- explain=*/45 * * * *
ok Second_5_of_every_minute. Second_5_of_minute_7_of_every_hour. <- explain=5 * * * * *;5 7 * * * *
ok [Some(Moved),_None] <- fires=30 2 * * *&from=2026-03-28T12:00:00Z
ok [None,_Some(Skipped)] <- fires=30 2 * * *&from=2026-03-27T12:00:00Z&dst_gap=
ok [Some(Skipped),_None] <- fires=0 2,3 * * *&from=2026-03-28T12:00:00Z&dst_gap=
ok [None,_None] <- fires=30 * * * *&from=2026-03-29T00:00:00Z | fires=0 3 * * *&from=2026-03-28T12:00:00Z
ok [Some(FirstPass),_Some(SecondPass)] <- fires=30 * * * *&from=2026-10-25T00:00:00Z
ok <--_-a/b> <- shell=-a/b
ok <'a'\\''_b'> <- shell=a' b
ok <'=a'> <- shell==a
ok <rows_#_in_#:_exit_code_2> <- error=rows 1, 22 in /a: exit code 2
ok \"a\\\"b\\\\c\\u0001d\" <- json=a\"b\\c\u{1}d
labels <- of=hello&labels=a%×{..64} | of=hello&labels=a×{..128} | of=hello&labels=é×{..128}
token <- of=save&token={1..9007199254740991}
tokens <- of=heartbeat&count={..20000}
attempts <- of=started&count={..20000} | of=progress&count={..20000}
reports <- of=report&count={..20000}
data <- of=save&data=a×{..16384} | of=output&data=a×{..1048576}
assignments <- of=open&count={..20000}
payload <- of=open&data=a×{..1048576}
ranges <- of=ack&count={..20000} | of=ack&token={..5}
ok TimedOut_true_[1048576,_0,_0,_16384] <- of=report&data=a×1048576&saved=a×16384
ok TimedOut_true_[0,_4096,_65536,_0] <- of=report&error=a×4097&tail=a×65537
ok Failed_false_[0, RESULT_TOO_LARGE <- of=report&data=a×1048577
ok Failed_false 0] SAVED_TOO_LARGE <- of=report&saved=a×16385";

/// Checks a random third of the inputs.
pub(super) fn s65_cases_are_accepted_or_refused(rng: &mut Rng) -> Verdict {
    for (expected, inputs) in CASES.lines().filter_map(|line| line.split_once(" <- ")) {
        let first = inputs.split(" | ").next().unwrap_or_default();
        for input in inputs.split(" | ") {
            if !rng.chance(1, 3) {
                continue;
            }
            if expected == "same" {
                let (one, other) = (evaluate(first), evaluate(input));
                hold!("S65", one.is_ok() && one == other, "{input} gives {other:?}, not {one:?}");
            } else if let Some((front, rest)) = input.split_once('{')
                && let Some((range, back)) = rest.split_once('}')
                && let Some((low, high)) = range.split_once("..")
            {
                for (end, outwards) in [(low, -1), (high, 1)] {
                    let Ok(end) = end.parse::<i64>() else { continue };
                    check("ok", &format!("{front}{end}{back}"))?;
                    check(expected, &format!("{front}{}{back}", end + outwards))?;
                }
            } else {
                check(expected, input)?;
            }
        }
    }
    Ok(())
}

/// In an expected word, `_` also stands for a space.
fn check(expected: &str, input: &str) -> Verdict {
    let (field, words) = expected.split_once(' ').unwrap_or((expected, ""));
    let (found, text) = match evaluate(input) {
        Ok(value) => ("ok".into(), value),
        Err(error) => (error.split([':', ' ']).next().unwrap_or("").to_owned(), error),
    };
    let has = |word: &str| word.is_empty() || text.replace(' ', "_").contains(word);
    let is_right = found == field && words.split(' ').all(has);
    hold!("S65", is_right, "{input:?} must give {expected:?}, not {found}: {text:.900}");
    Ok(())
}
