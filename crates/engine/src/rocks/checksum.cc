// Takes the place of RocksDB's util/crc32c.cc, which chooses its instructions at compile time.
//
// That file is included with two of its functions renamed. This object therefore defines every symbol of RocksDB's
// own, and the linker leaves that one out. The two functions call checksum.rs instead.

#define Extend CompiledExtend
#define IsFastCrc32Supported CompiledIsFastCrc32Supported
#include "util/crc32c.cc"
#undef Extend
#undef IsFastCrc32Supported

extern "C" uint32_t cribwork_crc32c_extend(uint32_t crc, const char* data, size_t length);
extern "C" const char* cribwork_crc32c_support();

namespace ROCKSDB_NAMESPACE::crc32c {

uint32_t Extend(uint32_t crc, const char* data, size_t length) { return cribwork_crc32c_extend(crc, data, length); }

std::string IsFastCrc32Supported() { return cribwork_crc32c_support(); }

}  // namespace ROCKSDB_NAMESPACE::crc32c
