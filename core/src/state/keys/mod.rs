//! Concurrency keys, their rates, debounce and unique keys.
//!
//! A *concurrency key* limits how many runs with that key execute at once in a queue: 1, unless the
//! queue sets `per_key`. The queue can also limit each key's rate (`rate`), or start its runs in
//! order. Of a burst of *debounced* tasks with one concurrency key, only one runs (`debounce`).
//! A *unique key* is independent of these: a submit gets the task that already holds it (`unique`).
//!
//! # Storage
//!
//! Both kinds of key are part of a task's profile. A run that waits for its key has the phase
//! `BehindKey`. `rows/key_rates.rs` has the state of each key's rate limit, `rows/claims.rs` the
//! claims that outlast a task with a unique key, and `rows/extras.rs` the start of a burst. The
//! runs of each key (`index/keys.rs`) and the holders of unique keys are derived.
//!
//! # Calls from the kernel
//!
//! - Before an entry's commands, `apply` calls `wake_key_rates` and `remove_old_claims`. It calls
//!   `promote_touched_keys` then, after each command, and after each alarm.
//! - `create` looks for a task with the same unique key, checks the limits on claims and on rows of
//!   rates, and calls `apply_debounce`. A rerun calls `check_unique_key_is_free`.
//! - `admit` calls `must_wait_for_key` and `put_behind_key`.
//! - The start of an attempt calls `replace_older_tasks` and `count_key_start`.
//! - The end of a run calls `unindex_debounced` and `update_key_claim`.
//! - A change of a queue's limits calls `review_key_rates` and `touch_keys`.
//!
//! The public queries are `State::key_capacity`, `key_limit`, `is_key_full`, `blocked_by_key`,
//! `runs_alone`, `duplicate_of` and `claims_len`. `leader/dispatch` plans starts within them.
//!
//! # Invariants
//!
//! - A key has at most one run of each class and priority in the ready queue, so a key with a
//!   million tasks delays other keys no more than a key with one.
//! - Runs do not hand their key to each other. Any change marks the key as *touched*, and touched
//!   keys are evaluated after the command, so no way of ending can leave a key blocked (S32).
//! - A key's starts stay within its rate, even if it has no tasks in between (S112).
//! - From level 3, a debounced task never runs after a newer one with its key and policy (S49),
//!   unless it was edited or triggered before its first attempt.
//! - From level 5, neither a debounce nor a unique key merges tasks that do different work (S140,
//!   S141).
//! - A namespace, type and unique key have at most one unfinished task, except after a restore.
//!
//! # Example
//!
//! Tasks `a` and `b` have the key `account-7`, in a queue with the default limit of 1:
//!
//! ```text
//! command    a          b
//! Create a   Ready
//! Create b   Ready      BehindKey   the key has a queued run already
//! Open a     Running    BehindKey   the key has no capacity, so nothing is promoted
//! Close a    Done       Ready       `promote_touched_keys` puts b at the back of the ready queue
//! ```
//!
//! The tests are in `state/tests`: `keys.rs`, `key_limits.rs`, `debounce.rs` and `unique.rs`. The
//! simulator's model has the last three names, in `sim/src/check/ledger`.

mod debounce;
mod promote;
mod rate;
mod read;
mod unique;

pub(super) use self::debounce::{
    apply_debounce, exempt_from_debounce, index_debounce_candidate, index_debounced,
    is_debounce_indexed, replace_older_tasks, unindex_debounced,
};
pub(super) use self::promote::{
    must_wait_for_key, promote_touched_keys, put_behind_key, touch_keys,
};
pub(super) use self::rate::{
    check_key_rate_limit, count_key_start, review_key_rates, wake_key_rates,
};
pub(super) use self::read::{free_in_key, wait_for_key};
pub(super) use self::unique::{
    UniqueSubmit, answer_with_holder, check_claim_limit, check_unique_key_is_free, earlier_answer,
    remove_old_claims, unique_key, update_key_claim,
};
