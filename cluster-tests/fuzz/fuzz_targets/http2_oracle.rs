#![no_main]

#[path = "../bodies/http2_oracle/mod.rs"]
mod oracle;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    oracle::requests::compare(bytes);
    oracle::responses::compare(bytes);
});
