//! The CRC-32C that RocksDB calls through `checksum.cc`. The `crc32c` crate uses the CPU's instructions where it finds
//! them at run time, so one binary also runs on a CPU without them.

#![allow(unsafe_code, reason = "C++ calls these functions")]

use std::ffi::{CStr, c_char};

/// Extends `crc` by `length` bytes.
///
/// # Safety
/// Unless `length` is 0, `data` must point to that many readable bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn cribwork_crc32c_extend(crc: u32, data: *const u8, length: usize) -> u32 {
    if length == 0 {
        return crc;
    }
    // SAFETY: the caller guarantees it.
    crc32c::crc32c_append(crc, unsafe { std::slice::from_raw_parts(data, length) })
}

#[unsafe(no_mangle)]
extern "C" fn cribwork_crc32c_support() -> *const c_char {
    support().as_ptr()
}

/// What RocksDB's log says after "Fast CRC32 supported". The `crc32c` crate tests for the same features.
fn support() -> &'static CStr {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") {
        return c"Supported on x86 (detected at run time)";
    }
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("crc") {
        return c"Supported on Arm64 (detected at run time)";
    }
    c"Not supported on this CPU"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EngineOptions, RocksEngine};

    #[test]
    fn a_checksum_in_parts_has_the_standard_check_value() {
        // SAFETY: pointer and length are those of a slice.
        let extend =
            |crc, part: &str| unsafe { cribwork_crc32c_extend(crc, part.as_ptr(), part.len()) };
        assert_eq!(["1234", "", "56789"].into_iter().fold(0, extend), 0xE306_9283);
    }

    #[test]
    fn rocksdb_uses_this_checksum_unless_it_is_a_prebuilt_archive() {
        let directory = tempfile::tempdir().unwrap();
        drop(RocksEngine::open(directory.path(), EngineOptions::small()).unwrap());
        let log = std::fs::read_to_string(directory.path().join("db/LOG")).unwrap();
        let line = log.lines().find(|line| line.contains("Fast CRC32 supported")).unwrap();
        let is_prebuilt =
            option_env!("ROCKSDB_LIB_DIR").and(option_env!("ROCKSDB_STATIC")).is_some();
        assert_eq!(line.ends_with(support().to_str().unwrap()), !is_prebuilt, "{line}");
    }
}
