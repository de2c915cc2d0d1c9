//! Compiles `src/rocks/checksum.cc`, which gives RocksDB a CRC-32C that is chosen at run time (decision 0058).

use std::env;
use std::path::PathBuf;

const SOURCE: &str = "src/rocks/checksum.cc";

fn main() {
    println!("cargo::rerun-if-changed={SOURCE}");
    let is_set = |name: &str| {
        println!("cargo::rerun-if-env-changed={name}");
        env::var_os(name).is_some()
    };
    // A prebuilt archive may define these functions in an object file that the linker needs for others.
    if is_set("ROCKSDB_LIB_DIR") && is_set("ROCKSDB_STATIC") {
        return;
    }
    let bindings = env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR").expect("librocksdb-sys sets it");
    let rocksdb = PathBuf::from(bindings).join("rocksdb");
    cc::Build::new()
        .cpp(true)
        .std("c++20")
        .opt_level(3)
        .define("NDEBUG", None)
        .define("ROCKSDB_PLATFORM_POSIX", None)
        .includes([rocksdb.join("include"), rocksdb])
        .file(SOURCE)
        // The linker then finds these definitions before it searches RocksDB's archive.
        .link_lib_modifier("+whole-archive")
        .compile("cribwork_checksum");
}
