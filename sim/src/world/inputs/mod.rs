//! Input that does not come from the simulated cluster: text from users, frames from other workers
//! and the files of earlier releases. The workload only sends values that are already valid.

mod archives;
mod cases;
mod cron;
mod misfires;
mod subjects;

use dtask_core::rng::Rng;

use crate::check::Verdict;

/// Checks S15, S65 and S80 on the input that `seed` draws.
pub(super) fn run(seed: u64) -> Verdict {
    let rng = &mut Rng::new(seed).fork("inputs");
    cases::s65_cases_are_accepted_or_refused(rng)?;
    for _ in 0..8 {
        cron::s15_expression_means_its_values(rng)?;
        misfires::s15_missed_times_follow_the_policy(rng)?;
    }
    archives::s80_released_directory_opens(rng)
}
