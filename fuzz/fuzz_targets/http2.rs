#![no_main]
//! The libFuzzer entry point for the fuzz target `http2` in `fuzz/targets`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| dtask_fuzz::run("http2", data));
