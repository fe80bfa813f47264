#![no_main]
//! The libFuzzer entry point for the fuzz target `durable_calls` in `fuzz/targets`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| dtask_fuzz::run("durable_calls", data));
