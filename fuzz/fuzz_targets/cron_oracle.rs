#![no_main]
//! The libFuzzer entry point for the fuzz target `cron_oracle` in `fuzz/targets`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| dtask_fuzz::run("cron_oracle", data));
