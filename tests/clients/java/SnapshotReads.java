import java.util.ArrayList;
import java.util.List;
import java.util.SortedMap;
import org.tikv.common.BytePairWrapper;
import org.tikv.common.ByteWrapper;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.common.util.BackOffer;
import org.tikv.common.util.ConcreteBackOffer;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.KVClient;
import org.tikv.txn.TwoPhaseCommitter;

/** Checks transactional reads. Arguments: the endpoints, the part, and perhaps V2. */
final class SnapshotReads {
  private static final int BACKOFF_MS = 60_000;
  private static final long LONG_LOCK_MS = 600_000;

  /** How far a writer gets before it stops. */
  private enum Progress {
    PREWRITTEN,
    PRIMARY_COMMITTED,
    COMMITTED
  }

  private final TiSession session;

  private SnapshotReads(TiSession session) {
    this.session = session;
  }

  public static void main(String[] args) throws Exception {
    TiSession session = TiSession.create(Checks.withApi(TiConfiguration.createDefault(args[0]), args));
    try {
      new SnapshotReads(session).check(args[1]);
    } finally {
      session.close();
    }
  }

  private void check(String part) throws Exception {
    write("old", Progress.COMMITTED, LONG_LOCK_MS);
    long before = now();
    switch (part) {
      case "versions" -> {
        write("new", Progress.COMMITTED, LONG_LOCK_MS);
        expectVersion(now(), "new");
      }
      case "locks_of_a_committed_writer" -> {
        write("new", Progress.PRIMARY_COMMITTED, LONG_LOCK_MS);
        expectVersion(now(), "new");
      }
      case "locks_of_a_dead_writer" -> {
        write("new", Progress.PREWRITTEN, 1);
        expectVersion(now(), "old");
      }
      default -> throw new IllegalArgumentException("no part " + part);
    }
    expectVersion(before, "old");
  }

  private long now() {
    return session.getTimestamp().getVersion();
  }

  private static BackOffer backOffer() {
    return ConcreteBackOffer.newCustomBackOff(BACKOFF_MS);
  }

  private void write(String version, Progress progress, long lockMs) throws Exception {
    SortedMap<ByteString, ByteString> rows = Checks.spreadRows(version);
    byte[] primary = rows.firstKey().toByteArray();
    byte[] primaryValue = rows.remove(rows.firstKey()).toByteArray();
    List<BytePairWrapper> pairs = new ArrayList<>();
    rows.forEach((key, value) -> pairs.add(new BytePairWrapper(key.toByteArray(), value.toByteArray())));

    TwoPhaseCommitter committer = new TwoPhaseCommitter(session, now(), lockMs);
    try {
      committer.prewritePrimaryKey(backOffer(), primary, primaryValue);
      committer.prewriteSecondaryKeys(primary, pairs.iterator(), BACKOFF_MS);
      long commitTs = now();
      if (progress != Progress.PREWRITTEN) {
        committer.commitPrimaryKey(backOffer(), primary, commitTs);
      }
      if (progress == Progress.COMMITTED) {
        committer.commitSecondaryKeys(
            pairs.stream().map(pair -> new ByteWrapper(pair.getKey())).iterator(), commitTs, BACKOFF_MS);
      }
    } finally {
      committer.close();
    }
  }

  /** Each kind of read goes first in a third of the ranges, so that each meets locks that are still there. */
  private void expectVersion(long timestamp, String version) {
    SortedMap<ByteString, ByteString> rows = Checks.spreadRows(version);
    try (KVClient client = session.createKVClient()) {
      rows.headMap(Checks.key(5, ""))
          .forEach((key, value) -> Checks.expect("a get", client.get(key, timestamp), value));
      Checks.expect("an absent key", client.get(Checks.key(5, "absent"), timestamp), ByteString.EMPTY);

      SortedMap<ByteString, ByteString> batch = rows.headMap(Checks.key(10, ""));
      Checks.expectUnordered(
          "a batch get", client.batchGet(backOffer(), new ArrayList<>(batch.keySet()), timestamp), batch);

      // With API V2, RegionStoreClient.scan does not remove the prefix from the keys that it receives.
      if (session.getConf().getApiVersion().isV1()) {
        Checks.expectRows("a scan", client.scan(rows.firstKey(), Checks.key(15, "z"), timestamp), rows);
      }
    }
  }
}
