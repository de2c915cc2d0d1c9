import java.io.IOException;
import java.net.URI;
import java.util.Optional;
import java.util.SortedMap;
import java.util.concurrent.CompletableFuture;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;

/**
 * Writes to every range in rounds, with the client's default settings, until its input ends. It then checks that
 * every write is there. Arguments: the endpoints and, to cut this client off from a node, that node's address and
 * a closed one to dial in its place.
 */
final class Failover {
  private static final int ATTEMPTS = 30;

  private Failover() {}

  public static void main(String[] args) throws Exception {
    CompletableFuture<Void> inputEnded = CompletableFuture.runAsync(Failover::readInput);
    TiConfiguration conf = TiConfiguration.createRawDefault(args[0]);
    Checks.expect("forwarding by default", conf.getEnableGrpcForward(), true);
    if (args.length > 1) {
      conf.setHostMapping(uri -> uri.getAuthority().equals(args[1]) ? URI.create("http://" + args[2]) : uri);
    }
    SortedMap<ByteString, ByteString> written = Checks.emptyRows();
    TiSession session = TiSession.create(conf);
    try (RawKVClient client = session.createRawClient()) {
      retry(() -> client.deleteRange(ByteString.EMPTY, ByteString.EMPTY));
      for (int round = 0; !inputEnded.isDone(); round++) {
        for (int range = 0; range < Checks.RANGES; range++) {
          ByteString key = Checks.key(range, "round" + round);
          ByteString value = Checks.bytes(round + "/" + range);
          retry(() -> client.put(key, value));
          retry(() -> Checks.expect("the last write", client.get(key), Optional.of(value)));
          written.put(key, value);
        }
        System.out.println("round done");
      }
      retry(() -> Checks.expectRows("all writes", client.scan(Checks.key(0, ""), ByteString.EMPTY), written));
    } finally {
      session.close();
    }
  }

  /** The client gives an operation up after 2 s, which a busy machine can exceed. A wrong result is not retried. */
  private static void retry(Runnable operation) {
    for (int attempt = 1; ; attempt++) {
      try {
        operation.run();
        return;
      } catch (RuntimeException failure) {
        if (attempt == ATTEMPTS) {
          throw failure;
        }
        System.out.println("retrying after " + failure);
      }
    }
  }

  private static void readInput() {
    try {
      System.in.readAllBytes();
    } catch (IOException failure) {
      throw new IllegalStateException(failure);
    }
  }
}
