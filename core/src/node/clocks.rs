//! Compares this node's wall clock with those of the other voters (P6.2).
//!
//! The clock counts as wrong only if other voters that form a majority are all ahead of it, or all
//! behind it, by more than the tolerance. The median is then at least that far away, whatever the
//! unknown clocks show. A node that knows too few clocks therefore never counts as wrong.

/// How far a clock may be from the median, in microseconds (P6.2).
pub(super) const TOLERANCE: i64 = 1_000_000;

/// The microseconds to add to this node's clock: zero unless it is proven wrong, and otherwise its
/// minimum distance from the median. `ahead` has the known offsets of the other voters, and
/// `voters` includes this node.
pub(super) fn correction(ahead: &mut [i64], voters: usize) -> i64 {
    let majority = voters / 2 + 1;
    ahead.sort_unstable();
    let Some(place) = ahead.len().checked_sub(majority) else { return 0 };
    // The smallest offset within the majority furthest ahead, and within the one furthest behind.
    let bounds = [ahead.get(place), ahead.get(majority - 1)];
    match bounds {
        [Some(&low), _] if low > TOLERANCE => low,
        [_, Some(&high)] if high < -TOLERANCE => high,
        [_, _] => 0,
    }
}

/// The median offset of the known clocks, including this node's. For display only.
pub(super) fn median(ahead: &[i64]) -> i64 {
    let mut all = ahead.to_vec();
    all.push(0);
    all.sort_unstable();
    all.get((all.len() - 1) / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    #[test]
    fn one_or_two_known_clocks_prove_nothing() {
        assert_eq!(correction(&mut [], 1), 0);
        assert_eq!(correction(&mut [600 * SECOND], 2), 0);
        assert_eq!(correction(&mut [600 * SECOND], 3), 0);
    }

    #[test]
    fn outlier_is_corrected_to_the_nearer_peer() {
        assert_eq!(correction(&mut [601 * SECOND, 600 * SECOND], 3), 600 * SECOND);
        assert_eq!(correction(&mut [-601 * SECOND, -600 * SECOND], 3), -600 * SECOND);
    }

    #[test]
    fn median_clock_is_never_corrected() {
        assert_eq!(correction(&mut [-600 * SECOND, 600 * SECOND], 3), 0);
    }

    #[test]
    fn a_second_is_tolerated() {
        assert_eq!(correction(&mut [SECOND, SECOND], 3), 0);
        assert_eq!(correction(&mut [SECOND + 1, SECOND + 1], 3), SECOND + 1);
    }

    #[test]
    fn five_voters_need_three_agreeing_peers() {
        assert_eq!(correction(&mut [9 * SECOND, 8 * SECOND], 5), 0);
        assert_eq!(correction(&mut [9 * SECOND, 8 * SECOND, -SECOND], 5), 0);
        assert_eq!(correction(&mut [9 * SECOND, 8 * SECOND, 7 * SECOND], 5), 7 * SECOND);
        let all = &mut [9 * SECOND, 8 * SECOND, 7 * SECOND, -50 * SECOND];
        assert_eq!(correction(all, 5), 7 * SECOND);
    }

    /// Whatever the unknown clocks show, the true median is at least as far away.
    #[test]
    fn the_correction_never_overshoots_the_median() {
        let mut rng = crate::rng::Rng::new(7);
        for _ in 0..2_000 {
            let voters = [3, 5, 7][rng.below(3) as usize];
            let draw = |rng: &mut crate::rng::Rng| rng.below(20) as i64 * SECOND - 10 * SECOND;
            let others: alloc::vec::Vec<i64> = (1..voters).map(|_| draw(&mut rng)).collect();
            let known = rng.below(voters as u64) as usize;
            let by = correction(&mut others[..known].to_vec(), voters);
            let mut all = others;
            all.push(0);
            all.sort_unstable();
            let median = all[voters / 2];
            assert!(by == 0 || (by.signum() == median.signum() && by.abs() <= median.abs()));
            // When every clock is known, the result matches P6.2 exactly.
            if known + 1 == voters {
                assert_eq!(by != 0, median.abs() > TOLERANCE);
            }
        }
    }
}
