//! S15 and S142 for outages that are longer than a simulation.

use dtask_core::rng::Rng;
use dtask_core::spec::schedule::{ParsedRule, decide};
use dtask_core::spec::{Misfire, Schedule, TaskDraft};
use dtask_core::time::Timestamp;

use crate::check::{Verdict, hold};
use crate::world::names::pick;

/// Each policy, with the number of the newest missed fire times that it runs.
const POLICIES: [(Misfire, i64); 3] =
    [(Misfire::Skip, 0), (Misfire::FireOnce, 1), (Misfire::FireAll, 100)];

/// Exactly the fire times that the policy names run, and all others are counted.
pub(super) fn s15_missed_times_follow_the_policy(rng: &mut Rng) -> Verdict {
    let (period, any) = (pick(rng, &[1, 5, 30]), rng.below(450) as i64);
    let time = |periods: i64| Timestamp::from_seconds(1_800_000_000 + periods * period);
    let (now, catch_up) = (pick(rng, &[1, 2, 100, 101, 201, any]), pick(rng, &[3, 100, 150, 999]));
    let (end, cron) = (pick(rng, &[999, 999, now, now / 2]), format!("*/{period} * * * * *"));
    let (last, (misfire, newest)) = (end.min(now), pick(rng, &POLICIES));
    let mut draft = TaskDraft { id: "a", kind: "a", misfire: Some(misfire), ..<_>::default() };
    (draft.catch_up_ms, draft.ends_at) = (Some(catch_up * period * 1_000), Some(time(end)));
    (draft.cron, draft.every_ms) = pick(rng, &[(Some(&*cron), None), (None, Some(period * 1_000))]);
    let Ok(Schedule::Recurring(own)) = draft.check().map(|it| it.schedule) else { unreachable!() };
    let rule = ParsedRule::new(&own.rule).expect("the rule is valid");
    let (mut next, mut found, mut count) = (Some(time(0)), Vec::new(), 0);
    while let Some(due) = next.filter(|due| *due <= time(now) && count <= last) {
        let decision = decide(&own, &rule, due, time(now));
        found.extend((!decision.skip).then_some(due));
        (next, count) = (decision.next, count + 1 + i64::from(decision.also_missed));
    }
    let runs = |it: &i64| (now - it) * period <= 10 || now - it <= catch_up && last - it < newest;
    let is_right = found.iter().copied().eq((0..=last).filter(runs).map(time))
        && (count, next) == (last + 1, (now < end).then(|| time(now + 1)));
    hold!("S15", is_right, "after {now} periods, {own:?} counts {count} and runs {found:?}");
    Ok(())
}

/// By default, the latest missed fire time runs however long the outage was.
pub(super) fn s142_latest_missed_time_runs_by_default(rng: &mut Rng) -> Verdict {
    const DAY: i64 = 86_400;
    let (period, periods) = (pick(rng, &[7, 31, 366]), rng.below(5) as i64);
    let time = |days: i64| Timestamp::from_seconds(1_800_000_000 + days * DAY);
    let now = time(periods * period + rng.below(period as u64) as i64);
    let every_ms = Some(period * DAY * 1_000);
    let draft = TaskDraft { id: "a", kind: "a", every_ms, ..<_>::default() };
    let Ok(Schedule::Recurring(own)) = draft.check().map(|it| it.schedule) else { unreachable!() };
    let rule = ParsedRule::new(&own.rule).expect("the rule is valid");
    let decided = |due: Option<_>| Some(decide(&own, &rule, due.filter(|due| *due <= now)?, now));
    let decisions = std::iter::successors(decided(Some(time(0))), |last| decided(last.next));
    let found = Vec::from_iter(decisions.filter(|it| !it.skip).map(|it| it.fire_time));
    hold!("S142", found == [time(periods * period)], "at {now}, {own:?} runs {found:?}");
    Ok(())
}
