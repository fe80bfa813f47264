#![no_main]
//! The libFuzzer entry point for the fuzz target `search` in `fuzz/targets`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| dtask_fuzz::run("search", data));
