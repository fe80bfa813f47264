#![no_main]
//! The libFuzzer entry point for the fuzz target `sign_on` in `fuzz/targets`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| dtask_fuzz::run("sign_on", data));
