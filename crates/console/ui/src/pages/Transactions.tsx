import type { JSX } from "preact";
import { reloadPanels } from "../api/client";
import { api } from "../api/routes";
import type { Schemas } from "../api/types";
import { Badge, Facts, Notice, PageHead, Prose, State } from "../components/basics";
import { Search } from "../components/forms";
import { NodeLink, RangeLink, TxnLink } from "../components/links";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { NONE, count, duration, label, visible } from "../core/format";
import type { Route } from "../core/route";
import { ONCE, usePoll } from "../hooks/poll";
import { navigate } from "../hooks/route";
import { GarbageCollection } from "../panels/GarbageCollection";
import { OpenTransactions } from "../panels/OpenTransactions";

function TransactionKeys({ txn }: { txn: Schemas["Transaction"] }): JSX.Element {
  return (
    <Table
      name="Keys of the transaction"
      rows={[...txn.locks, ...txn.records]}
      empty={txn.keys_hidden ? "Keys are listed only with auth on." : "No locks or records were found."}
      columns={[
        [
          "Key",
          (row) => (
            <>
              <code>{row.key_tuple ?? row.key}</code>{" "}
              {"primary_hex" in row && row.primary_hex === row.key_hex && <Badge tone="accent">Primary</Badge>}
            </>
          ),
          "prose",
        ],
        ["Range", (row) => <RangeLink id={row.range} />],
        ["Kind", (row) => label(row.kind)],
        [
          "State",
          (row) =>
            "commit_ts" in row
              ? `Recorded at ${row.commit_ts}`
              : row.ttl_left_ms > 0
                ? `Locked, expires in ${duration(row.ttl_left_ms)}`
                : "Locked, expired",
        ],
      ]}
    />
  );
}

/** A look-up may scan the cluster, so it runs only on request. */
function Transaction({ ts, hint }: { ts: string; hint: string }): JSX.Element {
  const source = usePoll(api.transaction(ts, hint), ONCE);
  return (
    <Panel
      title={`Transaction ${visible(ts)}`}
      source={source}
      actions={
        <button class="small" onClick={reloadPanels}>
          Refresh
        </button>
      }
    >
      {(txn) => (
        <>
          <p>
            <State state={txn.state} /> <Prose text={txn.verdict} />
          </p>
          <Facts
            items={{
              Age: duration(txn.age_ms),
              "Keys locked": count(txn.locked),
              "Keys committed": count(txn.committed),
              "Keys rolled back": count(txn.rolled_back),
              "Commit timestamp": txn.commit_ts ?? NONE,
            }}
          />
          {!txn.complete && (
            <Notice tone="warn">The search stopped early. Name one of the transaction's keys to avoid the scan.</Notice>
          )}
          {(!txn.complete || hint) && (
            <Search
              name="A key of the transaction"
              value={hint}
              onSearch={(key) => navigate("transactions", { ts, key })}
            />
          )}
          <TransactionKeys txn={txn} />
        </>
      )}
    </Panel>
  );
}

export function Transactions({ query }: Route): JSX.Element {
  const { ts = "", key = "" } = Object.fromEntries(query);
  const source = usePoll(api.transactions());
  return (
    <>
      <PageHead title="Transactions" about="Open transactions, lock waits, conflicts, and what keeps old versions.">
        <Search name="Start timestamp" value={ts} onSearch={(text) => navigate("transactions", { ts: text.trim() })} />
      </PageHead>
      {ts &&
        (/^\d+$/.test(ts) ? (
          <Transaction ts={ts} hint={key} />
        ) : (
          <Notice tone="bad">A start timestamp is a decimal number.</Notice>
        ))}
      <OpenTransactions source={source} />
      <Panel title="Lock waits" source={source}>
        {({ waits }) => (
          <Table
            name="Lock waits"
            rows={waits}
            empty="No transaction is waiting for a lock."
            columns={[
              ["Waiter", (wait) => <TxnLink id={wait.waiter_ts} />],
              ["Blocked by", (wait) => <TxnLink id={wait.holder_ts} />],
              ["Range", (wait) => <RangeLink id={wait.range} />],
              ["Store", (wait) => <NodeLink id={wait.store} />],
              ["Waited", (wait) => duration(wait.waited_ms), "number"],
            ]}
          />
        )}
      </Panel>
      <Panel title="Contended ranges" source={source}>
        {({ contended }) => (
          <Table
            name="Contended ranges"
            rows={contended}
            id={(row) => row.range}
            empty="No recent conflicts."
            columns={[
              ["Range", (row) => <RangeLink id={row.range} />],
              ["Write conflicts", (row) => count(row.write_conflicts), "number"],
              ["Lock waits", (row) => count(row.lock_waits), "number"],
              ["Deadlocks", (row) => count(row.deadlocks), "number"],
              ["Refresh conflicts", (row) => count(row.refresh_conflicts), "number"],
            ]}
          />
        )}
      </Panel>
      <GarbageCollection source={source} />
    </>
  );
}
