import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.SortedMap;
import java.util.TreeMap;
import org.tikv.common.TiConfiguration;
import org.tikv.kvproto.Kvrpcpb.KvPair;
import org.tikv.shade.com.google.protobuf.ByteString;

/** Keys, comparisons and settings that the programs share. */
final class Checks {
  /** The cluster's ranges, which divide the keys by their first byte. */
  static final int RANGES = 16;

  private static final int PATIENCE_MS = 60_000;

  /** What all keys start with. */
  private static final ByteString PREFIX = bytes(System.getenv().getOrDefault("KEY_PREFIX", ""));

  private Checks() {}

  static ByteString bytes(String text) {
    return ByteString.copyFromUtf8(text);
  }

  static ByteString key(int range, String name) {
    return PREFIX.concat(ByteString.copyFrom(new byte[] {(byte) (range * 256 / RANGES + 1)})).concat(bytes(name));
  }

  static SortedMap<ByteString, ByteString> emptyRows() {
    return new TreeMap<>(ByteString.unsignedLexicographicalComparator());
  }

  /** Returns three rows for each range. */
  static SortedMap<ByteString, ByteString> spreadRows(String version) {
    SortedMap<ByteString, ByteString> rows = emptyRows();
    for (int range = 0; range < RANGES; range++) {
      for (String name : List.of("a", "b", "c")) {
        rows.put(key(range, name), bytes(version + range + name));
      }
    }
    return rows;
  }

  static void expect(String what, Object found, Object wanted) {
    if (!Objects.equals(found, wanted)) {
      throw new AssertionError(what + ": found " + found + ", wanted " + wanted);
    }
  }

  /** Compares the rows of a scan, in order. */
  static void expectRows(String what, List<KvPair> found, SortedMap<ByteString, ByteString> wanted) {
    expect(what + ", number of rows", found.size(), wanted.size());
    int index = 0;
    for (Map.Entry<ByteString, ByteString> row : wanted.entrySet()) {
      KvPair pair = found.get(index);
      expect(what + ", row " + index++, Map.entry(pair.getKey(), pair.getValue()), row);
    }
  }

  /** Compares the rows of a batch get, which come in any order. */
  static void expectUnordered(String what, List<KvPair> found, SortedMap<ByteString, ByteString> wanted) {
    List<KvPair> sorted = new ArrayList<>(found);
    sorted.sort((a, b) -> wanted.comparator().compare(a.getKey(), b.getKey()));
    expectRows(what, sorted, wanted);
  }

  /** Selects API V2, and so the keyspace DEFAULT, if the third argument says so. */
  static TiConfiguration withApi(TiConfiguration conf, String[] args) {
    return patient(args.length > 2 ? conf.setApiVersion(TiConfiguration.ApiVersion.valueOf(args[2])) : conf);
  }

  /** Raises the timeouts, which are 200 ms for a call and 2 s for an operation, so that speed decides nothing. */
  static TiConfiguration patient(TiConfiguration conf) {
    conf.setTimeout(PATIENCE_MS);
    conf.setScanTimeout(PATIENCE_MS);
    conf.setGrpcHealthCheckTimeout(PATIENCE_MS);
    conf.setRawKVReadTimeoutInMS(PATIENCE_MS);
    conf.setRawKVWriteTimeoutInMS(PATIENCE_MS);
    conf.setRawKVBatchReadTimeoutInMS(PATIENCE_MS);
    conf.setRawKVBatchWriteTimeoutInMS(PATIENCE_MS);
    conf.setRawKVScanTimeoutInMS(PATIENCE_MS);
    return conf;
  }
}
