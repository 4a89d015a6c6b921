#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| beach_decoders::etcd_config::read(data));
