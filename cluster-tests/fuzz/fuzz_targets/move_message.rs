#![no_main]

#[path = "../bodies/move_message.rs"]
mod move_message;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| move_message::move_message(bytes));
