// Controls of flushes and compactions that the Rust binding lacks. background.rs declares these functions.

#include "rocksdb/db.h"
#include "rocksdb/file_system.h"
#include "rocksdb/rate_limiter.h"
#include "rocksdb/sst_file_manager.h"

using namespace ROCKSDB_NAMESPACE;

namespace {

// The C API's handle of a database starts with a pointer to it.
DB& DatabaseOf(void* handle) { return **static_cast<DB**>(handle); }

// Reports a missing file as empty.
class LenientSizes final : public FileSystemWrapper {
 public:
  using FileSystemWrapper::FileSystemWrapper;

  const char* Name() const override { return "cribwork.lenient_sizes"; }

  IOStatus GetFileSize(const std::string& path, const IOOptions& options, uint64_t* bytes,
                       IODebugContext* debug) override {
    IOStatus status = target()->GetFileSize(path, options, bytes, debug);
    if (!status.IsPathNotFound()) return status;
    *bytes = 0;
    return IOStatus::OK();
  }
};

}  // namespace

extern "C" {

// The C API's handle of options starts with the options themselves.
void cribwork_background_allow_empty_outputs(void* handle) noexcept {
  Options& options = *static_cast<Options*>(handle);
  options.sst_file_manager.reset(
      NewSstFileManager(options.env, std::make_shared<LenientSizes>(options.env->GetFileSystem())));
}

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
