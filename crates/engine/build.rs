//! Compiles the C++ files of `src/rocks/`: `properties.cc`, which collects and reads table properties (decision 0067),
//! `alignment.cc`, which ends table files where ranges end (decision 0069), `background.cc`, which controls compactions,
//! `file_system.cc`, which encrypts files (decision 0134),
//! and `checksum.cc`, which gives RocksDB a CRC-32C that is chosen at run time (decision 0058).

use std::env;
use std::path::PathBuf;

fn main() {
    // A subclass with RTTI would not link with a RocksDB that lacks it. One without links with either.
    compiler_of("src/rocks/properties.cc").flag("-fno-rtti").compile("cribwork_properties");
    compiler_of("src/rocks/alignment.cc").flag("-fno-rtti").compile("cribwork_alignment");
    compiler_of("src/rocks/background.cc").flag("-fno-rtti").compile("cribwork_background");
    compiler_of("src/rocks/file_system.cc").flag("-fno-rtti").compile("cribwork_file_system");

    let is_set = |name: &str| {
        println!("cargo::rerun-if-env-changed={name}");
        env::var_os(name).is_some()
    };
    // A prebuilt archive may define these functions in an object file that the linker needs for others.
    if is_set("ROCKSDB_LIB_DIR") && is_set("ROCKSDB_STATIC") {
        return;
    }
    compiler_of("src/rocks/checksum.cc")
        // The linker then finds these definitions before it searches RocksDB's archive.
        .link_lib_modifier("+whole-archive")
        .compile("cribwork_checksum");
}

fn compiler_of(source: &str) -> cc::Build {
    println!("cargo::rerun-if-changed={source}");
    let bindings = env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR").expect("librocksdb-sys sets it");
    let rocksdb = PathBuf::from(bindings).join("rocksdb");
    let mut compiler = cc::Build::new();
    compiler
        .cpp(true)
        .std("c++23")
        .opt_level(3)
        .define("NDEBUG", None)
        .define("ROCKSDB_PLATFORM_POSIX", None)
        .includes([rocksdb.join("include"), rocksdb])
        .file(source);
    compiler
}
