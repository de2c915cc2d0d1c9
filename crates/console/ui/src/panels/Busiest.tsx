import type { JSX } from "preact";
import { api } from "../api/routes";
import { NodeLink, RangeLink } from "../components/links";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { bytes, count } from "../core/format";
import { usePoll } from "../hooks/poll";

export function Busiest(): JSX.Element {
  return (
    <Panel title="Busiest now" source={usePoll(api.load())}>
      {({ senders, ranges, keys }) => (
        <>
          <Table
            name="Busiest users and clients"
            rows={senders}
            empty="No client is sending requests."
            columns={[
              ["User or client", (sender) => sender.name, "prose"],
              ["Requests/s", (sender) => count(sender.requests), "number"],
              ["Bytes/s", (sender) => bytes(sender.bytes), "number"],
              ["Refused/s", (sender) => count(sender.refused), "number"],
              ["Waiting", (sender) => count(sender.waiting), "number"],
            ]}
          />
          <Table
            name="Busiest ranges"
            rows={ranges}
            id={(row) => `${row.range}/${row.store}`}
            empty="No range is serving requests."
            columns={[
              ["Range", (row) => <RangeLink id={row.range} />],
              ["Leader", (row) => <NodeLink id={row.store} />],
              ["Requests/s", (row) => count(row.load), "number"],
            ]}
          />
          <Table
            name="Busiest keys"
            rows={keys}
            empty="No key stands out."
            columns={[
              ["Key", (row) => <code>{row.key_tuple ?? row.key}</code>, "prose"],
              ["Space", (row) => row.space],
              ["Range", (row) => <RangeLink id={row.range} />],
              ["Requests/s", (row) => count(row.load), "number"],
            ]}
          />
          {keys.some((row) => row.key_hex === null) && (
            <small class="muted">A hash stands for a key that you may not read here, or that its node redacts.</small>
          )}
        </>
      )}
    </Panel>
  );
}
