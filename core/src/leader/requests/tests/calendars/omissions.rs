//! An edit omits no run on a day on which the old rule has had no occurrence.

use super::*;

fn bounded(mut task: NewTask, start: Option<Now>, end: Option<Now>) -> NewTask {
    let Schedule::Recurring(recurrence) = &mut task.schedule else { panic!("{task:?}") };
    recurrence.details.starts_at = start.map(|it| it.wall);
    recurrence.details.ends_at = end.map(|it| it.wall);
    task
}

#[test]
fn edit_of_a_paused_schedule_runs_on_its_own_day() {
    for (cron, end) in [("0 9 * * *", Some(jan(2, 12))), ("0 9 * * fri", None)] {
        let task = bounded(schedule(cron, OnClosed::Next, None), None, end);
        let mut rig = MutationFixture::with_calendar(closing(&[]), task);
        rig.change(Mutation::Pause { id: "r".into(), note: "".into() }, jan(1, 2));
        rig.change(update(schedule("0 17 * * tue", OnClosed::Next, None)), jan(6, 12));
        let resume = Mutation::Resume { id: "r".into(), missed: MissedFires::Run, past: None };
        rig.change(resume, jan(6, 12));
        rig.run_until(jan(7, 0));
        assert_eq!(rig.runs()[1..], ["6/17"], "{cron}");
    }
}

#[test]
fn edit_before_the_start_keeps_the_first_run() {
    for (old, new, first) in [
        (("0 9 * * *", None), ("0 17 * * *", None), "6/17"),
        (("0 9 * * *", Some(2)), ("0 9 * * *", Some(5)), "7/9"),
    ] {
        let [old, new] = [old, new].map(|(cron, business_day)| {
            bounded(schedule(cron, OnClosed::Next, business_day), Some(jan(6, 12)), None)
        });
        let mut rig = MutationFixture::with_calendar(closing(&[]), old);
        rig.change(update(new), jan(1, 2));
        rig.run_until(jan(7, 12));
        assert_eq!(rig.runs(), [first]);
    }
}
