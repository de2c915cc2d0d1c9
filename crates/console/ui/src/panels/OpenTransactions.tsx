import { Fragment, type JSX } from "preact";
import type { Schemas } from "../api/types";
import { State } from "../components/basics";
import { RangeLink, TxnLink } from "../components/links";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { count, duration } from "../core/format";
import type { Polled } from "../hooks/poll";

const LISTED_MAX = 20;

export function OpenTransactions({ source }: { source: Polled<Schemas["Transactions"]> }): JSX.Element {
  return (
    <Panel title="Open transactions" source={source}>
      {({ open, open_complete }) => (
        <>
          <Table
            name="Open transactions"
            rows={open.slice(0, LISTED_MAX)}
            id={(txn) => txn.start_ts}
            empty="No transaction holds a lock."
            columns={[
              ["Transaction", (txn) => <TxnLink id={txn.start_ts} />],
              ["Owner", (txn) => txn.owner ?? "Unknown", "prose"],
              ["State", (txn) => <State state={txn.state} />],
              ["Age", (txn) => duration(txn.age_ms), "number"],
              ["Locks", (txn) => count(txn.locks), "number"],
              ["Waiters", (txn) => count(txn.waiters), "number"],
              [
                "Ranges",
                (txn) =>
                  txn.ranges.map((id, at) => (
                    <Fragment key={id}>
                      {at > 0 && ", "}
                      <RangeLink id={id} />
                    </Fragment>
                  )),
                "prose",
              ],
            ]}
          />
          <small class="muted">
            A transaction appears with its first lock. An administrator can end one with <code>cribwork txn abort</code>
            .{open.length > LISTED_MAX && ` These are the oldest ${LISTED_MAX} of ${count(open.length)}.`}
            {!open_complete && " There may be more: a node has not listed all of its locks."}
          </small>
        </>
      )}
    </Panel>
  );
}
