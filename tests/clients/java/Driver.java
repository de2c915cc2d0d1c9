import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.SortedMap;
import org.tikv.common.BytePairWrapper;
import org.tikv.common.ByteWrapper;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.common.exception.RawCASConflictException;
import org.tikv.common.util.BackOffer;
import org.tikv.common.util.ConcreteBackOffer;
import org.tikv.kvproto.Kvrpcpb.KvPair;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.KVClient;
import org.tikv.txn.TwoPhaseCommitter;

/** Makes calls for the suite in ../prefix, whose driver.py describes the protocol. Argument: the endpoints. */
final class Driver {
  private static final ByteString ABSENT = Checks.bytes("-");
  private static final int BACKOFF_MS = 20_000;
  private static final long LOCK_MS = 3_000;

  private final String endpoints;
  private RawKVClient raw;
  private TiSession transactions;

  private Driver(String endpoints) {
    this.endpoints = endpoints;
  }

  public static void main(String[] args) throws Exception {
    Driver driver = new Driver(args[0]);
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line; (line = input.readLine()) != null; ) {
      String[] words = line.split(" ");
      try {
        StringBuilder answer = new StringBuilder("ok");
        for (ByteString word : driver.call(words[0], Arrays.stream(words).skip(1).map(Checks::bytes).toList())) {
          answer.append(' ').append(word.toStringUtf8());
        }
        System.out.println(answer);
      } catch (Exception failure) {
        System.out.println("error " + (failure + ": " + failure.getCause()).replace('\n', ' '));
      }
    }
    System.exit(0);
  }

  private List<ByteString> call(String name, List<ByteString> args) throws Exception {
    switch (name) {
      case "connect" -> connect();
      case "put" -> raw.put(args.get(0), args.get(1));
      case "put_with_ttl" -> raw.put(args.get(0), args.get(1), number(args.get(2)));
      case "delete" -> raw.delete(args.get(0));
      case "batch_put" -> raw.batchPut(pairs(args));
      case "batch_delete" -> raw.batchDelete(new ArrayList<>(args));
      case "delete_range" -> raw.deleteRange(args.get(0), args.get(1));
      case "txn_put" -> commit(pairs(args));
      default -> {
        return read(name, args);
      }
    }
    return List.of();
  }

  private List<ByteString> read(String name, List<ByteString> args) {
    return switch (name) {
      case "get" -> List.of(raw.get(args.get(0)).orElse(ABSENT));
      case "ttl" -> List.of(raw.getKeyTTL(args.get(0)).map(left -> Checks.bytes(left.toString())).orElse(ABSENT));
      case "swap" -> List.of(swap(args.get(0), args.get(1), args.get(2)));
      case "batch_get" -> words(raw.batchGet(new ArrayList<>(args)));
      case "scan" -> words(raw.scan(args.get(0), args.get(1), number(args.get(2))));
      case "txn_get", "txn_scan" -> {
        try (KVClient client = transactions.createKVClient()) {
          yield words(
              name.equals("txn_get")
                  ? client.batchGet(backOffer(), new ArrayList<>(args), now())
                  : client.scan(args.get(0), args.get(1), now()));
        }
      }
      default -> throw new IllegalArgumentException("there is no call " + name);
    };
  }

  private void connect() throws Exception {
    TiConfiguration conf = Checks.patient(TiConfiguration.createRawDefault(endpoints));
    conf.setEnableAtomicForCAS(true);
    // Otherwise a new client would load all regions at once, and never look one up by a bound.
    conf.setWarmUpEnable(false);
    RawKVClient oldRaw = raw;
    TiSession oldTransactions = transactions;
    raw = TiSession.create(conf).createRawClient();
    transactions = TiSession.create(Checks.patient(TiConfiguration.createDefault(endpoints)));
    if (oldTransactions != null) {
      oldRaw.getSession().close();
      oldTransactions.close();
    }
  }

  private ByteString swap(ByteString key, ByteString expected, ByteString value) {
    try {
      raw.compareAndSet(key, Optional.of(expected).filter(it -> !it.equals(ABSENT)), value);
      return expected;
    } catch (RawCASConflictException conflict) {
      return conflict.getPrevValue().orElse(ABSENT);
    }
  }

  private void commit(SortedMap<ByteString, ByteString> rows) throws Exception {
    byte[] primary = rows.firstKey().toByteArray();
    byte[] primaryValue = rows.remove(rows.firstKey()).toByteArray();
    List<BytePairWrapper> others = new ArrayList<>();
    rows.forEach((key, value) -> others.add(new BytePairWrapper(key.toByteArray(), value.toByteArray())));
    TwoPhaseCommitter committer = new TwoPhaseCommitter(transactions, now(), LOCK_MS);
    try {
      committer.prewritePrimaryKey(backOffer(), primary, primaryValue);
      committer.prewriteSecondaryKeys(primary, others.iterator(), BACKOFF_MS);
      long commitTs = now();
      committer.commitPrimaryKey(backOffer(), primary, commitTs);
      committer.commitSecondaryKeys(
          others.stream().map(pair -> new ByteWrapper(pair.getKey())).iterator(), commitTs, BACKOFF_MS);
    } finally {
      committer.close();
    }
  }

  private long now() {
    return transactions.getTimestamp().getVersion();
  }

  private static BackOffer backOffer() {
    return ConcreteBackOffer.newCustomBackOff(BACKOFF_MS);
  }

  private static int number(ByteString word) {
    return Integer.parseInt(word.toStringUtf8());
  }

  private static SortedMap<ByteString, ByteString> pairs(List<ByteString> words) {
    SortedMap<ByteString, ByteString> rows = Checks.emptyRows();
    for (int index = 0; index < words.size(); index += 2) {
      rows.put(words.get(index), words.get(index + 1));
    }
    return rows;
  }

  private static List<ByteString> words(List<KvPair> pairs) {
    return pairs.stream().flatMap(pair -> List.of(pair.getKey(), pair.getValue()).stream()).toList();
  }
}
