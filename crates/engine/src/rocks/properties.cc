// What RocksDB offers only in C++: a collector of table properties, the files of a key range, reads of one file,
// and the blob files. The logic is in properties.rs, which also declares these functions.
//
// This file uses only RocksDB's public headers and is compiled without RTTI, so it links with any build of RocksDB.

#include <memory>
#include <string>
#include <vector>

#include "rocksdb/db.h"
#include "rocksdb/sst_file_reader.h"
#include "rocksdb/table_properties.h"
#include "rocksdb/utilities/types_util.h"

using namespace ROCKSDB_NAMESPACE;

// Borrowed bytes. `data` is null for none.
struct Text {
  const char* data;
  size_t length;
};

// A table file as the manifest lists it.
struct Listed {
  uint64_t number, file_bytes, oldest_blob, level;
  Text directory, name, first, last;
};

// A blob file as the manifest lists it.
struct ListedBlob {
  uint64_t number, bytes, garbage_bytes;
  Text name;
};

// The properties of a table file.
struct Described {
  Text path, summary, large, deadlines;
  uint64_t key_bytes, value_bytes, entries, deletions, range_deletions;
};

// The names of our table properties.
struct Names {
  const char *summary, *large, *deadlines;
};

extern "C" {
void* cribwork_summary_begin(uint8_t family);
void cribwork_summary_add(void* builder, Text key, Text value);
uint64_t cribwork_summary_add_blob(void* builder, Text key, Text pointer);
Text cribwork_summary_encode(void* builder);
Text cribwork_summary_encode_large(void* builder);
Text cribwork_summary_encode_deadlines(void* builder);
void cribwork_summary_end(void* builder);
}

// The bytes in blob files to which the table file points that this thread is writing. alignment.cc reads it.
thread_local uint64_t cribwork_separated_bytes = 0;

namespace {

Text TextOf(const Slice& slice) { return {slice.data(), slice.size()}; }
Slice SliceOf(Text text) { return {text.data, text.length}; }

// Each handle of the C API starts with the object that it wraps, or with a pointer to it.
DB& DatabaseOf(void* handle) { return **static_cast<DB**>(handle); }
ColumnFamilyHandle* FamilyOf(void* handle) { return *static_cast<ColumnFamilyHandle**>(handle); }
Options& OptionsOf(void* handle) { return *static_cast<Options*>(handle); }

bool IsDeletion(EntryType type) {
  return type == kEntryDelete || type == kEntrySingleDelete || type == kEntryRangeDeletion;
}

class Collector final : public TablePropertiesCollector {
 public:
  Collector(uint8_t family, Names names) : builder_(cribwork_summary_begin(family)), names_(names) {
    cribwork_separated_bytes = 0;
  }
  ~Collector() override { cribwork_summary_end(builder_); }

  Status AddUserKey(const Slice& key, const Slice& value, EntryType type, SequenceNumber, uint64_t) override {
    if (type == kEntryPut) {
      cribwork_summary_add(builder_, TextOf(key), TextOf(value));
    } else if (type == kEntryBlobIndex) {
      uint64_t bytes = cribwork_summary_add_blob(builder_, TextOf(key), TextOf(value));
      cribwork_separated_bytes += bytes;
      if (bytes == 0) is_complete_ = false;
    } else if (!IsDeletion(type)) {
      is_complete_ = false;
    }
    return Status::OK();
  }

  // A file with a row that the summary lacks gets no summary.
  Status Finish(UserCollectedProperties* properties) override {
    if (!is_complete_) return Status::OK();
    (*properties)[names_.summary] = SliceOf(cribwork_summary_encode(builder_)).ToString();
    (*properties)[names_.large] = SliceOf(cribwork_summary_encode_large(builder_)).ToString();
    Text deadlines = cribwork_summary_encode_deadlines(builder_);
    if (deadlines.length > 0) (*properties)[names_.deadlines] = SliceOf(deadlines).ToString();
    return Status::OK();
  }

  UserCollectedProperties GetReadableProperties() const override { return {}; }
  const char* Name() const override { return "CribworkSummary"; }

 private:
  void* builder_;
  Names names_;
  bool is_complete_ = true;
};

class Factory final : public TablePropertiesCollectorFactory {
 public:
  Factory(uint8_t family, Names names) : family_(family), names_(names) {}
  TablePropertiesCollector* CreateTablePropertiesCollector(Context) override { return new Collector(family_, names_); }
  const char* Name() const override { return "CribworkSummary"; }

 private:
  uint8_t family_;
  Names names_;
};

}  // namespace

extern "C" {

void cribwork_tables_collect(void* options, uint8_t family, Names names) noexcept {
  OptionsOf(options).table_properties_collector_factories.push_back(std::make_shared<Factory>(family, names));
}

void cribwork_tables_list(void* db, void* family, Text start, Text end, void* context,
                          void (*visit)(void*, const Listed*)) noexcept {
  GetColumnFamilyMetaDataOptions options;
  options.range.start = SliceOf(start);
  if (end.length > 0) options.range.limit = SliceOf(end);
  ColumnFamilyMetaData metadata;
  DatabaseOf(db).GetColumnFamilyMetaData(FamilyOf(family), options, &metadata);
  for (const auto& level : metadata.levels) {
    for (const auto& file : level.files) {
      Listed listed{file.file_number, file.size,
                    file.oldest_blob_file_number, static_cast<uint64_t>(level.level),
                    TextOf(file.directory), TextOf(file.relative_filename),
                    TextOf(file.smallestkey), TextOf(file.largestkey)};
      visit(context, &listed);
    }
  }
}

void cribwork_tables_describe(void* db, void* family, const Text* keys, size_t count, Names names,
                              void* context, void (*visit)(void*, const Described*)) noexcept {
  std::vector<Range> ranges;
  for (size_t at = 0; at < count; at++) ranges.emplace_back(SliceOf(keys[at]), SliceOf(keys[at]));
  TablePropertiesCollection tables;
  // After an error, the caller lacks some files and treats them as unknown.
  DatabaseOf(db).GetPropertiesOfTablesInRange(FamilyOf(family), ranges.data(), count, &tables).PermitUncheckedError();
  for (const auto& [path, table] : tables) {
    auto find = [&all = table->user_collected_properties](const char* name) {
      auto found = all.find(name);
      return found == all.end() ? Text{} : TextOf(found->second);
    };
    Described described{TextOf(path),          find(names.summary),  find(names.large),
                        find(names.deadlines), table->raw_key_size,  table->raw_value_size,
                        table->num_entries,    table->num_deletions, table->num_range_deletions};
    visit(context, &described);
  }
}

void cribwork_blobs_list(void* db, void* family, void* context, void (*visit)(void*, const ListedBlob*)) noexcept {
  ColumnFamilyMetaData metadata;
  DatabaseOf(db).GetColumnFamilyMetaData(FamilyOf(family), &metadata);
  for (const auto& file : metadata.blob_files) {
    ListedBlob listed{file.blob_file_number, file.blob_file_size, file.garbage_blob_bytes, TextOf(file.blob_file_name)};
    visit(context, &listed);
  }
}

// One key selects one file in each level.
void cribwork_table_compact(void* db, void* family, Text key, double oldest_fraction) noexcept {
  CompactRangeOptions options;
  options.exclusive_manual_compaction = false;
  options.bottommost_level_compaction = BottommostLevelCompaction::kForceOptimized;
  options.blob_garbage_collection_policy = BlobGarbageCollectionPolicy::kForce;
  options.blob_garbage_collection_age_cutoff = oldest_fraction;
  Slice at = SliceOf(key);
  // RocksDB fails the next write if the error is serious.
  DatabaseOf(db).CompactRange(options, FamilyOf(family), &at, &at).PermitUncheckedError();
}

// The reader shares the database's block cache, where it usually finds the file's index.
void* cribwork_table_open(void* db, void* family, Text path) noexcept {
  Options options = DatabaseOf(db).GetOptions(FamilyOf(family));
  // A prefix filter would end a seek for an absent key.
  options.prefix_extractor.reset();
  auto reader = std::make_unique<SstFileReader>(options);
  return reader->Open(SliceOf(path).ToString()).ok() ? reader.release() : nullptr;
}

// Visits every value from `start` on, also those that a later entry of the file deletes.
bool cribwork_table_read(void* table, Text start, void* context, bool (*visit)(void*, Text, Text)) noexcept {
  auto* reader = static_cast<SstFileReader*>(table);
  std::unique_ptr<Iterator> rows = reader->NewTableIterator();
  std::string target;
  if (!rows || !GetInternalKeyForSeek(SliceOf(start), BytewiseComparator(), &target).ok()) return false;
  for (rows->Seek(target); rows->Valid(); rows->Next()) {
    ParsedEntryInfo entry;
    if (!reader->ParseTableIteratorKey(rows->key(), &entry).ok()) return false;
    if (entry.type == kEntryPut && !visit(context, TextOf(entry.user_key), TextOf(rows->value()))) break;
  }
  return rows->status().ok();
}

void cribwork_table_close(void* table) noexcept { delete static_cast<SstFileReader*>(table); }

}  // extern "C"
