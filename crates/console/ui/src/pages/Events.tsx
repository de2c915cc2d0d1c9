import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Event, Schemas } from "../api/types";
import { Choice, Empty, PageHead, State, Time } from "../components/basics";
import { NodeLink, RangeLink, TxnLink } from "../components/links";
import { Panel } from "../components/Panel";
import { capitalized, count, duration, label, visible } from "../core/format";
import type { Query, Route } from "../core/route";
import { usePoll } from "../hooks/poll";
import { navigate } from "../hooks/route";

const EVENTS_MAX = 500;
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
  security: "Users and security",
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

function Description({ event }: { event: Event }): JSX.Element {
  return (
    <div>
      {capitalized(event.text)}{" "}
      <small class="muted">
        · <NodeLink id={event.store} />
        {event.range && (
          <>
            {" "}
            · <RangeLink id={event.range} />
          </>
        )}
      </small>
      {event.slow_request && <Stages {...event.slow_request} />}
    </div>
  );
}

/** The newest event of a group, above the others, which open on request. */
function Group({ event }: { event: Event }): JSX.Element {
  const { count: total = 1, first_ms = 0, earlier = [] } = event.group ?? {};
  const unlisted = total - 1 - earlier.length;
  return (
    <>
      <Description event={event} />
      {total > 1 && (
        <details>
          <summary>
            {count(total - 1)} more since <Time at={first_ms} />
          </summary>
          <ol class="earlier">
            {earlier.map((it, index) => (
              <li key={index}>
                <Time at={it.time_ms} />
                <Description event={it} />
              </li>
            ))}
            {unlisted > 0 && <li class="muted">And {count(unlisted)} earlier. Choose their kind to list more.</li>}
          </ol>
        </details>
      )}
    </>
  );
}

/** Stays the same while a group grows, so that an opened one stays open. */
const identity = ({ kind, group, range, other_store, store, time_ms, text }: Event) =>
  (group ? [kind, group.first_ms, range ? "" : other_store] : [store, time_ms, text]).join();

export function Events({ query }: Route): JSX.Element {
  const { kind, range, store } = Object.fromEntries(query);
  const source = usePoll(api.events({ kind, range, store, grouped: String(!kind), limit: EVENTS_MAX }));
  const go = (change: Query) => navigate("events", { kind, range, store, ...change });
  return (
    <>
      <PageHead
        title="Events"
        about="What has happened, newest first. Similar events share a row, unless you choose their kind."
      />
      <div class="row">
        <Choice name="Kind" options={KINDS} value={kind ?? ""} onChange={(kind) => go({ kind })} />
        {range && <button onClick={() => go({ range: null })}>Clear filter: range {visible(range)}</button>}
        {store && <button onClick={() => go({ store: null })}>Clear filter: store {visible(store)}</button>}
      </div>
      <Panel title="Recent events" source={source}>
        {({ events }) =>
          events.length === 0 ? (
            <Empty>No event matches.</Empty>
          ) : (
            <ol class="events" aria-label="Events">
              {events.map((event) => (
                <li key={identity(event)}>
                  <p class="row">
                    <Time at={event.time_ms} />
                    <State state={event.kind} />
                  </p>
                  <div>
                    <Group event={event} />
                  </div>
                </li>
              ))}
            </ol>
          )
        }
      </Panel>
    </>
  );
}
