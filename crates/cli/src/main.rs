//! The `cribwork` binary.

use std::process::ExitCode;

/// jemalloc, because glibc's allocator keeps the memory of thousands of Raft instances long after they have quiesced.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc keeps freed pages in the arena of each thread that has used them. With its defaults of 10 s and four arenas
/// for each core, large responses would take several times their budget.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 30] = b"narenas:4,dirty_decay_ms:1000\0";

fn main() -> ExitCode {
    cribwork_cli::main()
}
