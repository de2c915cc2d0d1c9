import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Schemas } from "../api/types";
import { Choice, PageHead, Prose, State, Time } from "../components/basics";
import { NodeLink, RangeLink, TxnLink } from "../components/links";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { duration, label, visible } from "../core/format";
import type { Query, Route } from "../core/route";
import { usePoll } from "../hooks/poll";
import { navigate } from "../hooks/route";

const EVENTS_MAX = 200;
const KINDS = {
  "": "All",
  election: "Elections",
  split: "Splits",
  merge: "Merges",
  move: "Moves",
  snapshot: "Snapshots",
  truncation: "Truncations",
  peer_down: "Peer down",
  peer_up: "Peer up",
  slow_request: "Slow requests",
};

function Stages({ stages, start_ts }: Schemas["SlowRequest"]): JSX.Element {
  return (
    <ul class="legend" aria-label="Stages">
      {stages.map((stage) => (
        <li key={stage.name}>
          {label(stage.name)} <b>{duration(stage.duration_us / 1000)}</b>
        </li>
      ))}
      {start_ts && (
        <li>
          Transaction <TxnLink id={start_ts} />
        </li>
      )}
    </ul>
  );
}

export function Events({ query }: Route): JSX.Element {
  const { kind, range, store } = Object.fromEntries(query);
  const source = usePoll(api.events({ kind, range, store, limit: EVENTS_MAX }));
  const go = (change: Query) => navigate("events", { kind, range, store, ...change });
  return (
    <>
      <PageHead title="Events" about={`The newest ${EVENTS_MAX} events. Each node keeps its own until it restarts.`} />
      <div class="row">
        <Choice name="Kind" options={KINDS} value={kind ?? ""} onChange={(kind) => go({ kind })} />
        {range && <button onClick={() => go({ range: null })}>Clear filter: range {visible(range)}</button>}
        {store && <button onClick={() => go({ store: null })}>Clear filter: node {visible(store)}</button>}
      </div>
      <Panel title="Recent events" source={source}>
        {({ events }) => (
          <Table
            name="Events"
            rows={events}
            id={(event) => [event.store, event.time_ms, event.range, event.text].join()}
            empty="No event matches."
            columns={[
              ["Time", (event) => <Time at={event.time_ms} />],
              ["Kind", (event) => <State state={event.kind} />],
              ["Node", (event) => <NodeLink id={event.store} />],
              ["Range", (event) => <RangeLink id={event.range} />],
              [
                "What happened",
                (event) => (
                  <>
                    <Prose text={event.text} />
                    {event.slow_request && <Stages {...event.slow_request} />}
                  </>
                ),
                "prose",
              ],
            ]}
          />
        )}
      </Panel>
    </>
  );
}
