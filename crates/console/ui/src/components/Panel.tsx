import type { ComponentChildren, JSX } from "preact";
import type { Meta } from "../api/types";
import { duration } from "../core/format";
import { whyIncomplete } from "../core/gaps";
import { useNow, type Polled } from "../hooks/poll";
import { Badge, FailureNotice, Incomplete } from "./basics";

/** Live data that is older than this is marked as stale. */
const STALE_MS = 10_000;

type Answer = object & { meta?: Meta };

function Age({ source: { data, receivedAt, failure, live } }: { source: Polled<Answer> }): JSX.Element | null {
  const now = useNow();
  if (receivedAt === undefined) return null;
  const age = now - receivedAt + (data?.meta?.age_ms ?? 0);
  const stale = failure !== undefined || data?.meta?.stale === true || (live && age > STALE_MS);
  return (
    <span class={`age ${stale ? "warn" : live ? "good" : "neutral"}`}>
      {stale && "Stale, "}
      {age < 1000 ? "<1 s" : duration(Math.floor(age / 1000) * 1000)} old
    </span>
  );
}

function Missing({ nodes }: { nodes: Meta["missing"] }): JSX.Element | null {
  if (nodes.length === 0) return null;
  const names = nodes.map((node) => `store ${node.store}${node.old_build ? " (older build)" : ""}`);
  return (
    <span
      role="note"
      aria-label="Missing nodes"
      title={nodes.map((node) => `${node.address}: ${node.reason}`).join("\n")}
    >
      <Badge tone="warn">No data from {names.join(", ")}</Badge>
    </span>
  );
}

interface Props<T> {
  title: string;
  source: Polled<T>;
  actions?: ComponentChildren;
  children: (data: T) => ComponentChildren;
}

/** Frames polled data with its age, the missing nodes and the latest error. The last data stays during an error. */
export function Panel<T extends Answer>({ title, source, actions, children }: Props<T>): JSX.Element {
  const { data, failure } = source;
  const loading = !data && !failure;
  return (
    <section class="panel stack" aria-label={title} aria-busy={loading}>
      <header class="row">
        <h2>{title}</h2>
        <Missing nodes={data?.meta?.missing ?? []} />
        {data?.meta?.placement_error && (
          <span title={data.meta.placement_error}>
            <Badge tone="warn">No placement leader</Badge>
          </span>
        )}
        <Age source={source} />
        {actions}
      </header>
      <FailureNotice failure={failure} />
      {loading && <p class="empty loading">Loading…</p>}
      {data && (
        <Incomplete.Provider value={whyIncomplete(data.meta, failure !== undefined)}>
          {children(data)}
        </Incomplete.Provider>
      )}
    </section>
  );
}
