import type { JSX } from "preact";
import { api } from "../api/routes";
import { KeySpan, PageHead, State, Time } from "../components/basics";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { duration } from "../core/format";
import { usePoll } from "../hooks/poll";
import { GarbageCollection } from "../panels/GarbageCollection";

const SECTIONS = [
  { kind: "feed", title: "Change feeds", empty: "No change feed has a cursor." },
  { kind: "backup", title: "Backups", empty: "No backup has a cursor." },
];

export function Feeds(): JSX.Element {
  const source = usePoll(api.feeds());
  return (
    <>
      <PageHead
        title="Feeds and backups"
        about="A cursor keeps the versions that its feed or incremental backup has not read yet."
      />
      {SECTIONS.map(({ kind, title, empty }) => (
        <Panel key={kind} title={title} source={source}>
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
      ))}
      <GarbageCollection source={source} />
    </>
  );
}
