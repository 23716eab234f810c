//! Any bytes are read without panic, and with the same result if they arrive in two pieces.
#![no_main]

#[allow(dead_code, unreachable_pub)]
#[path = "../../../src/node/redis/transport/connection.rs"]
mod connection;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let whole = connection::Reader::default().read(bytes);
    let mut reader = connection::Reader::default();
    if let Ok(None) = reader.read(&bytes[..bytes.len() / 2]) {
        assert_eq!(format!("{:?}", reader.read(bytes)), format!("{whole:?}"));
    }
});
