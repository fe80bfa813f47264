#![no_main]
//! The libFuzzer entry point for the fuzz target `import` in `fuzz/targets`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| dtask_fuzz::run("import", data));
