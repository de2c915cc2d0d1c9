// Controls of flushes and compactions that the Rust binding lacks. background.rs declares these functions.

#include "rocksdb/db.h"
#include "rocksdb/rate_limiter.h"

using namespace ROCKSDB_NAMESPACE;

namespace {

// The C API's handle of a database starts with a pointer to it.
DB& DatabaseOf(void* handle) { return **static_cast<DB**>(handle); }

}  // namespace

extern "C" {

void cribwork_background_cancel(void* db) noexcept { DatabaseOf(db).DisableManualCompaction(); }

void cribwork_background_set_rate(void* db, int64_t bytes_per_second) noexcept {
  if (auto limiter = DatabaseOf(db).GetDBOptions().rate_limiter) limiter->SetBytesPerSecond(bytes_per_second);
}

void cribwork_background_renew_manifests(void* db, bool renews) noexcept {
  DBOptions usual;
  // The options take effect even if RocksDB cannot write its copy of them.
  DatabaseOf(db)
      .SetDBOptions({{"max_manifest_file_size", std::to_string(renews ? 1 : usual.max_manifest_file_size)},
                     {"max_manifest_space_amp_pct", std::to_string(renews ? 0 : usual.max_manifest_space_amp_pct)}})
      .PermitUncheckedError();
}

}  // extern "C"
