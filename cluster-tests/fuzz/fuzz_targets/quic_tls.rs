#![no_main]

#[path = "../bodies/quic_tls.rs"]
mod quic_tls;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| quic_tls::quic_tls(bytes));
