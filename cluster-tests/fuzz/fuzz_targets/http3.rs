#![no_main]

#[path = "../bodies/http3.rs"]
mod http3;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| http3::http3(bytes));
