import type { JSX } from "preact";
import type { Schemas } from "../api/types";
import { KeySpan, State, Time } from "../components/basics";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { duration } from "../core/format";
import type { Polled } from "../hooks/poll";

const TEXTS = {
  feed: { title: "Change feeds", empty: "No change feed has a cursor." },
  backup: { title: "Cursors of backups", empty: "No backup has a cursor." },
};

export function Cursors({ kind, source }: { kind: keyof typeof TEXTS; source: Polled<Schemas["Feeds"]> }): JSX.Element {
  const { title, empty } = TEXTS[kind];
  return (
    <Panel title={title} source={source}>
      {({ cursors }) => (
        <Table
          name={title}
          rows={cursors.filter((cursor) => cursor.kind === kind)}
          empty={empty}
          columns={[
            ["Cursor", (cursor) => <code>{cursor.name}</code>, "prose"],
            ["State", (cursor) => <State state={cursor.state} />],
            [
              "Keys",
              (cursor) =>
                cursor.spans.map((span) => (
                  <p key={span.start_hex}>
                    <KeySpan {...span} />
                  </p>
                )),
              "prose",
            ],
            [
              "Checkpoint",
              (cursor) => (
                <>
                  {cursor.checkpoint} <Time at={cursor.time_ms} />
                </>
              ),
            ],
            ["Lag", (cursor) => duration(cursor.lag_ms), "number"],
            ["Lag limit", (cursor) => duration(cursor.max_lag_ms), "number"],
          ]}
        />
      )}
    </Panel>
  );
}
