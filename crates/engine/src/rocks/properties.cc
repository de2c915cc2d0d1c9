// What RocksDB offers only in C++: a collector of table properties, the files of a key range, and reads of one file.
// The logic is in properties.rs, which also declares these functions.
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
  uint64_t number, file_bytes;
  Text directory, name, first, last;
};

// The properties of a table file.
struct Described {
  Text path, summary;
  uint64_t key_bytes, value_bytes, entries, deletions, range_deletions;
};

extern "C" {
void* cribwork_summary_begin(uint8_t family);
void cribwork_summary_add(void* builder, Text key, Text value);
Text cribwork_summary_encode(void* builder);
void cribwork_summary_end(void* builder);
}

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
  Collector(uint8_t family, const char* property) : builder_(cribwork_summary_begin(family)), property_(property) {}
  ~Collector() override { cribwork_summary_end(builder_); }

  Status AddUserKey(const Slice& key, const Slice& value, EntryType type, SequenceNumber, uint64_t) override {
    if (type == kEntryPut) {
      cribwork_summary_add(builder_, TextOf(key), TextOf(value));
    } else if (!IsDeletion(type)) {
      is_complete_ = false;
    }
    return Status::OK();
  }

  // A file with a row that the summary lacks gets no summary.
  Status Finish(UserCollectedProperties* properties) override {
    if (is_complete_) (*properties)[property_] = SliceOf(cribwork_summary_encode(builder_)).ToString();
    return Status::OK();
  }

  UserCollectedProperties GetReadableProperties() const override { return {}; }
  const char* Name() const override { return "CribworkSummary"; }

 private:
  void* builder_;
  const char* property_;
  bool is_complete_ = true;
};

class Factory final : public TablePropertiesCollectorFactory {
 public:
  Factory(uint8_t family, const char* property) : family_(family), property_(property) {}
  TablePropertiesCollector* CreateTablePropertiesCollector(Context) override { return new Collector(family_, property_); }
  const char* Name() const override { return "CribworkSummary"; }

 private:
  uint8_t family_;
  const char* property_;
};

}  // namespace

extern "C" {

void cribwork_tables_collect(void* options, uint8_t family, const char* property) noexcept {
  OptionsOf(options).table_properties_collector_factories.push_back(std::make_shared<Factory>(family, property));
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
      Listed listed{file.file_number,         file.size,
                    TextOf(file.directory),   TextOf(file.relative_filename),
                    TextOf(file.smallestkey), TextOf(file.largestkey)};
      visit(context, &listed);
    }
  }
}

void cribwork_tables_describe(void* db, void* family, const Text* keys, size_t count, const char* property,
                              void* context, void (*visit)(void*, const Described*)) noexcept {
  std::vector<Range> ranges;
  for (size_t at = 0; at < count; at++) ranges.emplace_back(SliceOf(keys[at]), SliceOf(keys[at]));
  TablePropertiesCollection tables;
  // After an error, the caller lacks some files and treats them as unknown.
  DatabaseOf(db).GetPropertiesOfTablesInRange(FamilyOf(family), ranges.data(), count, &tables).PermitUncheckedError();
  for (const auto& [path, table] : tables) {
    auto found = table->user_collected_properties.find(property);
    Text summary = found == table->user_collected_properties.end() ? Text{} : TextOf(found->second);
    Described described{TextOf(path),       summary,              table->raw_key_size,       table->raw_value_size,
                        table->num_entries, table->num_deletions, table->num_range_deletions};
    visit(context, &described);
  }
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
