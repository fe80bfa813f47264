//! Input that does not come from the simulated cluster: text and code from users, frames from other
//! workers and the files of earlier releases. The workload only sends valid values.

mod archives;
mod calendars;
mod cases;
mod cron;
mod edited_code;
mod guards;
mod misfires;
mod subjects;

use dtask_core::rng::Rng;

use crate::check::Verdict;

/// Checks S15, S65, S80, S118, S136 and S142 on the input that `seed` draws.
pub(super) fn run(seed: u64) -> Verdict {
    let rng = &mut Rng::new(seed).fork("inputs");
    cases::s65_cases_are_accepted_or_refused(rng)?;
    for _ in 0..8 {
        cron::s15_expression_means_its_values(rng)?;
        misfires::s15_missed_times_follow_the_policy(rng)?;
    }
    misfires::s142_latest_missed_time_runs_by_default(&mut Rng::new(seed).fork("outage"))?;
    archives::s80_released_directory_opens(rng)?;
    (0..4).try_for_each(|_| calendars::s65_ranges_mean_their_days(rng))?;
    (0..64).try_for_each(|_| edited_code::s118_edits_are_noticed(rng))?;
    (0..32).try_for_each(|_| guards::s136_journal_follows_one_branch(rng))
}
