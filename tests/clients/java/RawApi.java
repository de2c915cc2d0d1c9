import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.Random;
import java.util.SortedMap;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.common.exception.RawCASConflictException;
import org.tikv.kvproto.Kvrpcpb.KvPair;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;

/** Checks one part of the raw API and deletes all raw keys. Arguments: the endpoints, the part, and perhaps V2. */
final class RawApi {
  private static final ByteString KEY = Checks.key(3, "key");
  private static final ByteString ONE = Checks.bytes("one");
  private static final ByteString TWO = Checks.bytes("two");

  private RawApi() {}

  public static void main(String[] args) throws Exception {
    TiConfiguration conf = Checks.withApi(TiConfiguration.createRawDefault(args[0]), args);
    conf.setEnableAtomicForCAS(args[1].equals("compare_and_set"));
    TiSession session = TiSession.create(conf);
    try (RawKVClient client = session.createRawClient()) {
      client.deleteRange(ByteString.EMPTY, ByteString.EMPTY);
      switch (args[1]) {
        case "single_keys" -> singleKeys(client);
        case "batches_and_scans" -> batchesAndScans(client);
        case "compare_and_set" -> compareAndSet(client);
        case "large_page" -> largePage(client);
        default -> throw new IllegalArgumentException("no part " + args[1]);
      }
      client.deleteRange(ByteString.EMPTY, ByteString.EMPTY);
      Checks.expect("rows after deleting all", client.scan(ByteString.EMPTY, 10), List.of());
    } finally {
      session.close();
    }
  }

  private static void singleKeys(RawKVClient client) {
    Checks.expect("an absent key", client.get(KEY), Optional.empty());
    client.put(KEY, ONE);
    Checks.expect("a key", client.get(KEY), Optional.of(ONE));
    Checks.expect("no time to live", client.getKeyTTL(KEY), Optional.of(0L));
    client.put(KEY, ByteString.EMPTY, 3600);
    Checks.expect("an empty value", client.get(KEY), Optional.of(ByteString.EMPTY));
    long ttl = client.getKeyTTL(KEY).orElseThrow();
    Checks.expect("a time to live of " + ttl, 3000 < ttl && ttl <= 3600, true);
    client.delete(KEY);
    Checks.expect("a deleted key", client.get(KEY), Optional.empty());
    Checks.expect("its time to live", client.getKeyTTL(KEY), Optional.empty());
  }

  private static void batchesAndScans(RawKVClient client) {
    SortedMap<ByteString, ByteString> rows = Checks.spreadRows("v");
    client.batchPut(rows);
    List<ByteString> asked = new ArrayList<>(rows.keySet());
    asked.add(KEY);
    Checks.expectUnordered("a batch get", client.batchGet(asked), rows);

    ByteString from = Checks.key(2, "b");
    ByteString to = Checks.key(9, "b");
    Checks.expectRows("all rows", client.scan(ByteString.EMPTY, ByteString.EMPTY), rows);
    Checks.expectRows("a span", client.scan(from, to), rows.subMap(from, to));
    Checks.expectRows("a limit", client.scan(from, to, 6), rows.subMap(from, Checks.key(4, "b")));
    Checks.expectRows(
        "a prefix", client.scanPrefix(Checks.key(5, "")), rows.subMap(Checks.key(5, ""), Checks.key(6, "")));
    for (KvPair pair : client.scan(from, to, true)) {
      Checks.expect("a value in a scan of keys", pair.getValue(), ByteString.EMPTY);
    }

    List<ByteString> deleted = Arrays.asList(Checks.key(0, "a"), Checks.key(15, "c"));
    client.batchDelete(deleted);
    deleted.forEach(rows::remove);
    client.deleteRange(from, to);
    rows.subMap(from, to).clear();
    Checks.expectRows("the rest", client.scan(ByteString.EMPTY, ByteString.EMPTY), rows);
  }

  private static void compareAndSet(RawKVClient client) {
    Checks.expect("the first putIfAbsent", client.putIfAbsent(KEY, ONE), Optional.empty());
    Checks.expect("the second putIfAbsent", client.putIfAbsent(KEY, TWO), Optional.of(ONE));
    client.compareAndSet(KEY, Optional.of(ONE), TWO);
    try {
      client.compareAndSet(KEY, Optional.of(ONE), ONE);
      throw new AssertionError("a swap from an old value succeeded");
    } catch (RawCASConflictException conflict) {
      Checks.expect("the value in the conflict", conflict.getPrevValue(), Optional.of(TWO));
    }
    Checks.expect("the value", client.get(KEY), Optional.of(TWO));
  }

  /** The client asks for 10,240 rows a page, which here is one answer of 24 MiB. */
  private static void largePage(RawKVClient client) {
    SortedMap<ByteString, ByteString> rows = Checks.emptyRows();
    Random random = new Random(1);
    byte[] value = new byte[128 << 10];
    for (int row = 0; row < 192; row++) {
      random.nextBytes(value);
      rows.put(Checks.key(7, "large" + row), ByteString.copyFrom(value));
    }
    client.batchPut(rows);
    Checks.expectRows("a scan", client.scanPrefix(Checks.key(7, "large")), rows);
    Checks.expectUnordered("a batch get", client.batchGet(new ArrayList<>(rows.keySet())), rows);
  }
}
