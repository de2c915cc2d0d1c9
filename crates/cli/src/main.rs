//! The `cribwork` binary.

use std::process::ExitCode;

/// jemalloc, because glibc's allocator keeps the memory of thousands of Raft instances long after they have quiesced.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    cribwork_cli::main()
}
