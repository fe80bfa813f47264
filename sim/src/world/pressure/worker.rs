//! S92 for a `Worker` at the limits in `worker/config.rs` and at its exact deadlines.
//!
//! A script is a list of event-loop iterations, each `INPUT, INPUT … = EFFECTS`. An input is
//! `verb tokens [number [repeats]]`. `@` precedes the first offset of output, `5B` is a frame with
//! 5 bytes of it, and `wake:1` is a timer that is due in 1 ms. The worker starts with a session.

use std::time::Duration;

use dtask_core::frame::{Assignment, Hello, LeaderFrame::*, Pipe::*, WorkerFrame};
use dtask_core::id::{SessionId, Token};
use dtask_core::worker::{Worker, WorkerConfig, io::*};
use dtask_core::{limits::LEASE_TTL, machine::Driver, spec::StopReason, time::Now};

use crate::check::{Verdict, hold};

const SCRIPTS: [&str; 11] = [
    // The remembered ranges of tokens, and the size of a checkpoint.
    "open 1-16384 2 = start×300 report×16084; open 2 = report; open 60000 = report; open 1, open 3
     open 4 = report; open 4, open 60000; save 3 16384, save 6 16385 = save",
    // The attempts that a worker holds, and the checkpoints of one iteration.
    "open 1-20000 = start×300 report×19700; ack 301; follow 1, open 20001-20002 = close
     join 90000 = report×19699; print 1 5; save 1-300 1 = save×256; wait 0 = save×44
     save 1 1, wait 9999; wait 1 = save",
    // Stops that precede their attempts, and the timeout of a connection.
    "stop 1-1025; open 1-2 = start report; open 3000-3005 = start×6; wait 3000
     open 3006 = start; renew 1 = Term; drop; stop 1, wait 50 = close; wait 999 = wake:1
     wait 1 = close",
    // The chunks, the buffer and the end of live output.
    "open 1-2 = start×2; print 1 65546; follow 1 = @10 65536B; print 1 1048577 = wake:20
     unfollow 1; wait 19, follow 1 = wake:1; wait 1 = @65547 65536B wake:20
     finish 1 = @131083 65536B×15 0B end report; follow 1 = @1048629 65494B end
     follow 1 1114120 = @1114120 3B end; ack 1, follow 1 7 = @7 0B end; print 2 65536; wait 20
     follow 2 65536; print 2 0; finish 2 = @65536 0B end report; follow 2 = @0 65536B end",
    // Every end of a session also ends its live output.
    "open 1 = start; follow 1; unfollow 1; print 1 5; follow 1 = @0 5B; print 1 5, follow 9, drop
     join 90000; print 1 5; follow 1 15, redirect = close; join 90000; print 1 5; follow 1 20
     join 90000 = close; join 90000; print 1 5; follow 1 25, wait 3000; wait 4000 = close
     join 90000; print 1 5; follow 1 30, refuse = close Term; finish 1 = exit",
    // The send windows of attached readers.
    "open 1-11 = start×11; attach 1-11; stop 1-5 = Term×5; finish 6-10 = report×5
     leave 1-5 = detach×5; print 11 1 101 = @0 1B×100; taken 11 100 = @100 1B; print 11 65535
     print 11 1 = @101 65536B; taken 11 65637, print 11 131072, print 11 131072 = @65637 262144B
     print 11 262144 16 = @327781 262144B×15; taken 11 327781 = @4259941 262144B",
    // The buffer of an attached reader.
    "open 1 = start; attach 1, print 1 8388544 2 = @0 262144B×16; print 1 1
     attach 1 = @8388544 262144B; print 1 16777216; attach 1 = @16777089 262144B; leave 1, finish 1
     wait 29999 = wake:1; wait 1 = detach report",
    // How long an attempt waits for its reader.
    "open 1-3 = start×3; attach 1-3, leave 1, attach 1; wait 30000; leave 2, drop
     wait 30000 = close; wait 50; join 90000; attach 2-3, print 3 5 = @0 5B; wait 29999 = wake:1
     renew 0, wait 1 = detach; stop 3 = Term; wait 4000, finish 3
     renew 0, wait 1999 = wake:1; wait 1 = report",
    // The deadlines of a lease.
    "drop; join 15000; open 1 = start; wait 8999 = wake:1; wait 1, open 2 = fenced Term report
     wait 3000 = fenced Kill; wait 998 = wake:1; wait 1 = close",
    // A stop and a result just before the lease's first deadline.
    "drop; join 15000; open 1-2 = start×2; wait 8999, stop 1, finish 2 = Term report",
    // The deadlines of a drain.
    "open 1 = start; drain 1000; renew 0; wait 1000 = Term; finish 1 = report; wait 9999 = wake:1
     wait 1 = close exit",
];

/// Runs at most one script, because some of them are slow.
pub(super) fn run(seed: u64) -> Verdict {
    let Some(script) = SCRIPTS.get(seed as usize % 40) else { return Ok(()) };
    let Hello { name, instance, slots, kinds, queues, labels, .. } = super::rig::hello(0, 300);
    let (servers, lease, failure_report) = (vec!["a".into()], LEASE_TTL, false);
    let config = WorkerConfig {
        name,
        instance,
        slots,
        kinds,
        queues,
        labels,
        servers,
        lease,
        failure_report,
        durable: false,
    };
    let mut worker = Driver::new(Worker::new(config));
    let (mut now, mut connection, mut seq) = (Now::default(), ConnectionId(0), 0);
    for turn in ["wait 0", "join 90000"].into_iter().chain(script.split([';', '\n'])) {
        let (inputs, expected) = turn.split_once(" = ").unwrap_or((turn, ""));
        for text in inputs.split(',').map(str::trim) {
            let wait = text.strip_prefix("wait ").and_then(|it| it.parse().ok());
            now.mono = now.mono + Duration::from_millis(wait.unwrap_or(0));
            let held = worker.machine().tokens();
            input(text, connection, seq, &held).into_iter().for_each(|it| worker.feed(now, it));
        }
        worker.flush(now);
        let mut words: Vec<String> = Vec::new();
        for effect in worker.effects() {
            match effect {
                Effect::Connect { connection: new, .. } => connection = new,
                Effect::Disconnect { .. } => words.push("close".into()),
                Effect::StartHandler(_) => words.push("start".into()),
                Effect::SignalHandler { signal, .. } => words.push(format!("{signal:?}")),
                Effect::AllowOutput { cost_limit: u64::MAX, .. } => words.push("detach".into()),
                Effect::Log(WorkerEvent::Fenced { .. }) => words.push("fenced".into()),
                Effect::Done(_) => words.push("exit".into()),
                Effect::Send { frame, .. } => match frame {
                    WorkerFrame::Heartbeat { seq: new, .. } => seq = new,
                    WorkerFrame::Save { .. } => words.push("save".into()),
                    WorkerFrame::Reports(all) => words.extend(all.iter().map(|_| "report".into())),
                    WorkerFrame::Output { offset, data, end, .. } => {
                        words.extend(words.is_empty().then(|| format!("@{offset}")));
                        words.push(format!("{}B{}", data.len(), if end { " end" } else { "" }));
                    }
                    _ => {}
                },
                _ => {}
            }
        }
        let sleep = worker.sleep(now).map(|it| it.as_millis()).filter(|ms| *ms <= 20);
        words.extend(sleep.map(|ms| format!("wake:{ms}")));
        let runs = words.chunk_by(|a, b| a == b).map(|it| format!("{}×{} ", it[0], it.len()));
        let found = String::from_iter(runs).replace("×1 ", " ");
        hold!("S92", found.trim() == expected, "a worker's turn {turn:?} gives {found:?}");
    }
    Ok(())
}

/// `open` multiplies its tokens by `number + 1`, and `renew` omits its token. `wait`, `join` and
/// `drain` take milliseconds. `print` alternates between the pipes. `leave` undoes `attach`.
fn input(text: &str, connection: ConnectionId, seq: u64, held: &[Token]) -> Vec<Input> {
    let word = |at| text.split(' ').nth(at).unwrap_or("0");
    let (first, last) = word(1).split_once('-').unwrap_or_else(|| (word(1), word(1)));
    let [first, last, offset, repeats] =
        [first, last, word(2), word(3)].map(|it| it.parse::<u64>().expect("it is a number"));
    let (frame, session) = (|frame| Input::Frame { connection, frame }, SessionId(connection.0));
    let (data, verb) = (|| vec![0; offset as usize].into(), word(0));
    let extends = || held.iter().rev().copied().filter(|it| it.0 != first).collect();
    let open = |it| Assignment { token: Token(it * (offset + 1)), ..Assignment::default() };
    let (lease_ttl_ms, heartbeat_ms) = (first, 3_000);
    let one = |token, nth: u64| match verb {
        "open" => frame(Open((first..=last).map(open).collect())),
        "join" => frame(Welcome { session, lease_ttl_ms, heartbeat_ms, extends: extends() }),
        "renew" => frame(Renewed { seq, extends: extends() }),
        "stop" => frame(Stop { token, why: StopReason::Cancelled }),
        "ack" => frame(Acknowledged(vec![(token, token)])),
        "follow" | "attach" => frame(Follow { token, offset, attached: verb == "attach" }),
        "unfollow" | "leave" => frame(Unfollow { token, attached: verb == "leave" }),
        "taken" => frame(Taken { token, offset }),
        "redirect" => frame(NotLeader { leader: None }),
        "refuse" => frame(Refused { reason: text.into() }),
        "print" => Input::Output { token, pipe: [Stdout, Stderr][nth as usize % 2], data: data() },
        "save" => Input::Saved { token, data: data() },
        "finish" => Input::Finished { token, exit: HandlerExit::success(data()) },
        "drain" => Input::Drain { within: Duration::from_millis(first) },
        "drop" => Input::Disconnected { connection },
        _ => Input::Wake,
    };
    let tokens = (first..=if verb == "open" { first } else { last }).map(Token);
    let all = tokens.flat_map(|token| (0..repeats.max(1)).map(move |nth| one(token, nth)));
    (verb == "join").then_some(Input::Connected { connection }).into_iter().chain(all).collect()
}
