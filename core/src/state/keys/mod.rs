//! Concurrency keys, their rates, debounce and unique keys.

mod debounce;
mod promote;
mod rate;
mod read;
mod unique;
pub(super) use self::debounce::index_debounce_candidate;
pub(super) use self::debounce::{
    apply_debounce, exempt_from_debounce, index_debounced, is_debounce_indexed,
    replace_older_tasks, unindex_debounced,
};
pub(super) use self::promote::{
    must_wait_for_key, promote_touched_keys, put_behind_key, touch_keys,
};
pub(super) use self::rate::{
    check_key_rate_limit, count_key_start, review_key_rates, wake_key_rates,
};
pub(super) use self::read::{free_in_key, wait_for_key};
pub(super) use self::unique::{
    answer_with_holder, check_claim_limit, check_unique_key_is_free, earlier_answer,
    remove_old_claims, unique_key, update_key_claim,
};
