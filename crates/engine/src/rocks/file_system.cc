// The file system of an encrypted store. It has the ciphers applied by file_system.rs, which also declares these
// functions.
//
// This file uses only RocksDB's public headers and is compiled without RTTI, so it links with any build of RocksDB.

#include <algorithm>
#include <memory>
#include <string>
#include <vector>

#include "rocksdb/env.h"
#include "rocksdb/file_system.h"

using namespace ROCKSDB_NAMESPACE;

// Borrowed bytes, as in properties.cc.
struct Borrowed {
  const char* data;
  size_t length;
};

// How a call has failed.
enum class Fault : uint8_t { kNotFound, kDamaged, kOther };

// A function with a `status` reports its failure through cribwork_status_set.
extern "C" {
void cribwork_files_release(const void* files);
bool cribwork_files_holds_rows(Borrowed path);
uint64_t cribwork_files_size(Borrowed path, void* status);
void cribwork_files_delete(const void* files, Borrowed path, void* status);
void cribwork_files_note_link(const void* files);
const void* cribwork_files_open(const void* files, Borrowed path, void* status);
size_t cribwork_file_read(const void* file, uint64_t offset, char* buffer, size_t length, void* status);
uint64_t cribwork_file_size(const void* file);
void cribwork_file_prefetch(const void* file, uint64_t offset, uint64_t length);
void cribwork_file_expect_random_reads(const void* file);
void cribwork_file_close(const void* file);
void* cribwork_files_create(const void* files);
Borrowed cribwork_new_file_header(const void* file);
bool cribwork_files_is_log(Borrowed path);
void cribwork_new_file_encrypt(const void* file, uint64_t offset, Borrowed plain, char* output);
void cribwork_new_file_close(void* file);
}

namespace {

// The most that one write passes to the kernel.
constexpr size_t kWriteBytesMax = 1 << 20;

Borrowed Borrow(const std::string& text) { return {text.data(), text.size()}; }

using OpenFile = std::unique_ptr<const void, decltype(&cribwork_file_close)>;
using NewFile = std::unique_ptr<void, decltype(&cribwork_new_file_close)>;

IOStatus ReadAt(const OpenFile& file, uint64_t offset, size_t length, Slice* result, char* scratch) {
  IOStatus status;
  *result = Slice(scratch, cribwork_file_read(file.get(), offset, scratch, length, &status));
  return status;
}

class RandomReader final : public FSRandomAccessFile {
 public:
  explicit RandomReader(OpenFile file) : file_(std::move(file)) {}

  IOStatus Read(uint64_t offset, size_t length, const IOOptions&, Slice* result, char* scratch,
                IODebugContext*) const override {
    return ReadAt(file_, offset, length, result, scratch);
  }
  IOStatus Prefetch(uint64_t offset, size_t length, const IOOptions&, IODebugContext*) override {
    cribwork_file_prefetch(file_.get(), offset, length);
    return IOStatus::OK();
  }
  void Hint(AccessPattern pattern) override {
    if (pattern == kRandom) cribwork_file_expect_random_reads(file_.get());
  }
  IOStatus GetFileSize(uint64_t* size) override {
    *size = cribwork_file_size(file_.get());
    return IOStatus::OK();
  }

 private:
  OpenFile file_;
};

class SequentialReader final : public FSSequentialFile {
 public:
  explicit SequentialReader(OpenFile file) : file_(std::move(file)) {}

  IOStatus Read(size_t length, const IOOptions&, Slice* result, char* scratch, IODebugContext*) override {
    IOStatus status = ReadAt(file_, offset_, length, result, scratch);
    offset_ += result->size();
    return status;
  }
  IOStatus Skip(uint64_t length) override {
    offset_ += length;
    return IOStatus::OK();
  }

 private:
  OpenFile file_;
  uint64_t offset_ = 0;
};

// Only appends, so it encrypts no offset twice.
class Writer final : public FSWritableFileOwnerWrapper {
 public:
  Writer(std::unique_ptr<FSWritableFile> target, NewFile file, size_t header_bytes)
      : FSWritableFileOwnerWrapper(std::move(target)), file_(std::move(file)), header_bytes_(header_bytes) {}

  IOStatus Append(const Slice& data, const IOOptions& options, IODebugContext* debug) override {
    for (size_t done = 0; done < data.size() && failure_.ok();) {
      size_t length = std::min(data.size() - done, kWriteBytesMax);
      if (buffer_.size() < length) buffer_.resize(length);
      cribwork_new_file_encrypt(file_.get(), offset_, {data.data() + done, length}, buffer_.data());
      // After a failure, the file may hold a part of these bytes, so nothing can follow them.
      failure_ = target()->Append(Slice(buffer_.data(), length), options, debug);
      offset_ += length;
      done += length;
    }
    return failure_;
  }
  IOStatus Append(const Slice& data, const IOOptions& options, const DataVerificationInfo&,
                  IODebugContext* debug) override {
    return Append(data, options, debug);
  }
  IOStatus PositionedAppend(const Slice&, uint64_t, const IOOptions&, IODebugContext*) override {
    return IOStatus::NotSupported("PositionedAppend");
  }
  IOStatus PositionedAppend(const Slice&, uint64_t, const IOOptions&, const DataVerificationInfo&,
                            IODebugContext*) override {
    return IOStatus::NotSupported("PositionedAppend");
  }
  IOStatus Truncate(uint64_t, const IOOptions&, IODebugContext*) override { return IOStatus::NotSupported("Truncate"); }

  uint64_t GetFileSize(const IOOptions& options, IODebugContext* debug) override {
    return target()->GetFileSize(options, debug) - header_bytes_;
  }
  IOStatus RangeSync(uint64_t offset, uint64_t length, const IOOptions& options, IODebugContext* debug) override {
    return target()->RangeSync(offset + header_bytes_, length, options, debug);
  }
  void PrepareWrite(size_t offset, size_t length, const IOOptions& options, IODebugContext* debug) override {
    target()->PrepareWrite(offset + header_bytes_, length, options, debug);
  }
  IOStatus Allocate(uint64_t offset, uint64_t length, const IOOptions& options, IODebugContext* debug) override {
    return target()->Allocate(offset + header_bytes_, length, options, debug);
  }

 private:
  NewFile file_;
  size_t header_bytes_;
  uint64_t offset_ = 0;
  std::vector<char> buffer_;
  IOStatus failure_;
};

class EncryptingFileSystem final : public FileSystemWrapper {
 public:
  explicit EncryptingFileSystem(const void* files) : FileSystemWrapper(FileSystem::Default()), files_(files) {}
  ~EncryptingFileSystem() override { cribwork_files_release(files_); }

  const char* Name() const override { return "CribworkEncryption"; }

  void SupportedOps(int64_t& operations) override {
    target()->SupportedOps(operations);
    operations &= 1 << FSSupportedOps::kFSPrefetch;
  }

  IOStatus NewSequentialFile(const std::string& path, const FileOptions& options,
                             std::unique_ptr<FSSequentialFile>* result, IODebugContext* debug) override {
    if (!HoldsRows(path)) return target()->NewSequentialFile(path, options, result, debug);
    return Open<SequentialReader>(path, result);
  }

  IOStatus NewRandomAccessFile(const std::string& path, const FileOptions& options,
                               std::unique_ptr<FSRandomAccessFile>* result, IODebugContext* debug) override {
    if (!HoldsRows(path)) return target()->NewRandomAccessFile(path, options, result, debug);
    return Open<RandomReader>(path, result);
  }

  IOStatus NewWritableFile(const std::string& path, const FileOptions& options, std::unique_ptr<FSWritableFile>* result,
                           IODebugContext* debug) override {
    NewFile file(HoldsRows(path) ? cribwork_files_create(files_) : nullptr, cribwork_new_file_close);
    if (!file) return target()->NewWritableFile(path, options, result, debug);
    std::unique_ptr<FSWritableFile> stored;
    Borrowed header = cribwork_new_file_header(file.get());
    IOStatus status = target()->NewWritableFile(path, options, &stored, debug);
    if (status.ok()) status = stored->Append(Slice(header.data, header.length), options.io_options, debug);
    // Recovery reads a log that was never synced, so no content of one may be durable without the header.
    if (status.ok() && cribwork_files_is_log(Borrow(path))) status = stored->Sync(options.io_options, debug);
    if (status.ok()) *result = std::make_unique<Writer>(std::move(stored), std::move(file), header.length);
    return status;
  }

  // These three could write an offset twice under one key. With our options, RocksDB does without them.
  IOStatus ReopenWritableFile(const std::string& path, const FileOptions&, std::unique_ptr<FSWritableFile>*,
                              IODebugContext*) override {
    return IOStatus::NotSupported("ReopenWritableFile", path);
  }
  IOStatus ReuseWritableFile(const std::string& path, const std::string&, const FileOptions&,
                             std::unique_ptr<FSWritableFile>*, IODebugContext*) override {
    return IOStatus::NotSupported("ReuseWritableFile", path);
  }
  IOStatus NewRandomRWFile(const std::string& path, const FileOptions&, std::unique_ptr<FSRandomRWFile>*,
                           IODebugContext*) override {
    return IOStatus::NotSupported("NewRandomRWFile", path);
  }

  IOStatus GetFileSize(const std::string& path, const IOOptions& options, uint64_t* size,
                       IODebugContext* debug) override {
    if (!HoldsRows(path)) return target()->GetFileSize(path, options, size, debug);
    IOStatus status;
    *size = cribwork_files_size(Borrow(path), &status);
    return status;
  }

  // The base class asks GetFileSize, and the wrapper would ask the target.
  IOStatus GetChildrenFileAttributes(const std::string& directory, const IOOptions& options,
                                     std::vector<FileAttributes>* result, IODebugContext* debug) override {
    return FileSystem::GetChildrenFileAttributes(directory, options, result, debug);
  }

  IOStatus DeleteFile(const std::string& path, const IOOptions&, IODebugContext*) override {
    IOStatus status;
    cribwork_files_delete(files_, Borrow(path), &status);
    return status;
  }

  IOStatus LinkFile(const std::string& from, const std::string& to, const IOOptions& options,
                    IODebugContext* debug) override {
    IOStatus status = target()->LinkFile(from, to, options, debug);
    cribwork_files_note_link(files_);
    return status;
  }

 private:
  static bool HoldsRows(const std::string& path) { return cribwork_files_holds_rows(Borrow(path)); }

  template <typename Reader, typename Base>
  IOStatus Open(const std::string& path, std::unique_ptr<Base>* result) {
    IOStatus status;
    OpenFile file(cribwork_files_open(files_, Borrow(path), &status), cribwork_file_close);
    if (file) *result = std::make_unique<Reader>(std::move(file));
    return status;
  }

  const void* files_;
};

// The C API's handle of an environment.
struct EnvHandle {
  Env* env;
  bool is_default;
};

}  // namespace

extern "C" {

// Makes `handle`, which has the default environment, own one with this file system. That owns `files`.
void cribwork_env_encrypt(void* handle, const void* files) noexcept {
  *static_cast<EnvHandle*>(handle) = {NewCompositeEnv(std::make_shared<EncryptingFileSystem>(files)).release(), false};
}

void cribwork_status_set(void* status, Fault fault, Borrowed message) noexcept {
  Slice text(message.data, message.length);
  *static_cast<IOStatus*>(status) = fault == Fault::kNotFound  ? IOStatus::PathNotFound(text)
                                    : fault == Fault::kDamaged ? IOStatus::Corruption(text)
                                                               : IOStatus::IOError(text);
}

}  // extern "C"
