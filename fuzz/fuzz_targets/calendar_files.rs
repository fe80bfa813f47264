#![no_main]
//! The libFuzzer entry point for the fuzz target `calendar_files` in `fuzz/targets`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| dtask_fuzz::run("calendar_files", data));
