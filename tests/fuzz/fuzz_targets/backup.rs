#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| beach_decoders::backups::backup_file(data));
