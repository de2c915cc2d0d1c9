// Ends the files that compactions write to the last level where the store's ranges end, and any file that points
// to many separated values. RocksDB offers this only in C++. alignment.rs declares this function, and finds the
// ends.

#include <memory>
#include <string>

#include "rocksdb/options.h"
#include "rocksdb/sst_partitioner.h"

using namespace ROCKSDB_NAMESPACE;

extern "C" {
// Calls `found` with the end of the range of `key`, if it has one.
void cribwork_alignment_end(const void* ends, const char* key, size_t length, void* result,
                            void (*found)(void* result, const char* end, size_t length));
void cribwork_alignment_release(const void* ends);
}

// See properties.cc.
extern thread_local uint64_t cribwork_separated_bytes;

namespace {

constexpr const char* kName = "cribwork.alignment";
// A file ends once its values in blob files take this many times the target size of the smallest files. Its pointers
// alone would fill it only with thousands of ranges, which its summary could not tell apart.
constexpr uint64_t kSeparatedFactor = 64;

class Partitioner final : public SstPartitioner {
 public:
  // `ends` is null above the last level.
  Partitioner(std::shared_ptr<const void> ends, uint64_t file_bytes) : ends_(std::move(ends)), file_bytes_(file_bytes) {}

  const char* Name() const override { return kName; }

  PartitionerResult ShouldPartition(const PartitionerRequest& request) override {
    bool is_full = cribwork_separated_bytes >= kSeparatedFactor * file_bytes_;
    if (is_full && *request.prev_user_key != *request.current_user_key) return kRequired;
    if (!ends_) return kNotRequired;
    if (!has_begun_) FindEnd(*request.prev_user_key);
    if (end_.empty() || request.current_user_key->compare(end_) < 0) return kNotRequired;
    FindEnd(*request.current_user_key);
    // Small ranges share a file, or a store with many of them would have too many files.
    return request.current_output_file_size + cribwork_separated_bytes >= file_bytes_ / 4 ? kRequired : kNotRequired;
  }

  // Alignment is not worth a rewrite of its own.
  bool CanDoTrivialMove(const Slice&, const Slice&) override { return true; }

 private:
  void FindEnd(const Slice& key) {
    has_begun_ = true;
    end_.clear();
    cribwork_alignment_end(ends_.get(), key.data(), key.size(), &end_, [](void* result, const char* end, size_t length) {
      static_cast<std::string*>(result)->assign(end, length);
    });
  }

  std::shared_ptr<const void> ends_;
  uint64_t file_bytes_;
  bool has_begun_ = false;
  // The end of the current range; empty if no more follow.
  std::string end_;
};

class Factory final : public SstPartitionerFactory {
 public:
  Factory(const void* ends, int level, uint64_t file_bytes)
      : ends_(ends, cribwork_alignment_release), level_(level), file_bytes_(file_bytes) {}

  const char* Name() const override { return kName; }

  std::unique_ptr<SstPartitioner> CreatePartitioner(const SstPartitioner::Context& context) const override {
    return std::make_unique<Partitioner>(context.output_level == level_ ? ends_ : nullptr, file_bytes_);
  }

 private:
  std::shared_ptr<const void> ends_;
  int level_;
  uint64_t file_bytes_;
};

}  // namespace

// Takes over one reference to `ends`. The C API's handle of options starts with the options themselves.
extern "C" void cribwork_alignment_install(void* handle, const void* ends) {
  Options& options = *static_cast<Options*>(handle);
  options.sst_partitioner_factory = std::make_shared<Factory>(ends, options.num_levels - 1, options.target_file_size_base);
}
