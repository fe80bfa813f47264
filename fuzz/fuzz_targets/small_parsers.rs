#![no_main]
//! The libFuzzer entry point for the fuzz target `small_parsers` in `fuzz/targets`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| dtask_fuzz::run("small_parsers", data));
