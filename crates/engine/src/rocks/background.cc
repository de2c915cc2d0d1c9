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

}  // extern "C"
