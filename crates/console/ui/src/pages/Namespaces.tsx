import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Namespace, Schemas } from "../api/types";
import { Badge, Empty, Facts, PageHead, Prose } from "../components/basics";
import { NodeLink, RangeLink } from "../components/links";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { NONE, bytes, compact, count, duration } from "../core/format";
import { withQuery, type Route } from "../core/route";
import { usePoll } from "../hooks/poll";
import { Charts, ETCD_TRAFFIC } from "../panels/Charts";
import { RecentEvents } from "../panels/RecentEvents";

type State = Schemas["NamespaceState"];

/** The share of the quota from which the health check warns. */
const NEAR_QUOTA = 0.8;

const isNearQuota = (state: State) => state.quota_bytes > 0 && state.quota_used_bytes >= NEAR_QUOTA * state.quota_bytes;
const total = ({ ports }: Namespace, name: string) => ports.reduce((sum, port) => sum + (port.figures[name] ?? 0), 0);

function Condition({ state }: { state: State | null }): JSX.Element {
  if (!state) return <Badge>Unused, or no leader</Badge>;
  if (state.importing) return <Badge tone="accent">Importing</Badge>;
  if (state.alarms.length > 0) return <Badge tone="bad">Alarm: {state.alarms.join(", ")}</Badge>;
  if (state.full) return <Badge tone="bad">At its quota</Badge>;
  return isNearQuota(state) ? <Badge tone="warn">Near its quota</Badge> : <Badge tone="good">OK</Badge>;
}

function Quota({ state }: { state: State | null }): JSX.Element {
  if (!state?.quota_bytes) return <>{NONE}</>;
  return (
    <div>
      <small class="muted">
        {bytes(state.quota_used_bytes)} of {bytes(state.quota_bytes)}
      </small>
      <progress
        class={state.full ? "bad" : isNearQuota(state) ? "warn" : "accent"}
        aria-label="Index quota"
        value={state.quota_used_bytes}
        max={state.quota_bytes}
      />
    </div>
  );
}

function List({ namespaces }: { namespaces: Namespace[] }): JSX.Element {
  if (namespaces.length === 0)
    return (
      <Empty>
        <Prose text="No node serves the etcd API. Start one with `--etcd-listen HOST:PORT`" />
      </Empty>
    );
  return (
    <Table
      name="Namespaces"
      rows={namespaces}
      id={({ name }) => name}
      empty=""
      columns={[
        ["Namespace", ({ name }) => <a href={withQuery("#/namespaces", { name })}>{name}</a>],
        ["State", ({ state }) => <Condition state={state} />],
        ["Keys", ({ state }) => count(state?.keys), "number"],
        ["Size in use", ({ state }) => bytes(state?.used_bytes), "number"],
        ["Index quota", ({ state }) => <Quota state={state} />],
        ["Reads/s", (it) => compact(total(it, "reads")), "number"],
        ["Writes/s", (it) => compact(total(it, "writes")), "number"],
        ["Watchers", (it) => count(total(it, "watchers")), "number"],
      ]}
    />
  );
}

function Details({ state, ports }: Namespace): JSX.Element {
  return (
    <>
      {state && (
        <Facts
          items={{
            Revision: state.revision,
            "Compacted to": state.compacted ?? NONE,
            Leases: count(state.leases),
            "Own users": state.own_auth ? "Enabled" : "Not enabled",
            Leader: <NodeLink id={state.leader_store} />,
            Head: <RangeLink id={state.head} />,
          }}
        />
      )}
      <Table
        name="Ports"
        rows={ports}
        id={(port) => port.store}
        empty="No node that answers has a port for this namespace."
        columns={[
          ["Store", (port) => <NodeLink id={port.store} />],
          ["Endpoint", (port) => <code>{port.address}</code>],
          ["Reads/s", ({ figures }) => compact(figures.reads), "number"],
          ["Writes/s", ({ figures }) => compact(figures.writes), "number"],
          ["Failures/s", ({ figures }) => compact(figures.failures), "number"],
          ["99th percentile", ({ figures }) => duration(figures.latency_p99_ms), "number"],
          ["Watchers", ({ figures }) => count(figures.watchers), "number"],
        ]}
      />
    </>
  );
}

export function Namespaces({ query }: Route): JSX.Element {
  const source = usePoll(api.namespaces());
  const all = source.data?.namespaces ?? [];
  const shown = all.find(({ name }) => name === query.get("name")) ?? all[0];
  return (
    <>
      <PageHead title="etcd namespaces" about="To its clients, each namespace is one etcd cluster." />
      <Panel title="All namespaces" source={source}>
        {({ namespaces }) => <List namespaces={namespaces} />}
      </Panel>
      {shown && (
        <>
          <Panel title={`Namespace ${shown.name}`} source={source}>
            {() => <Details {...shown} />}
          </Panel>
          {shown.ports.length > 0 && <Charts title="Traffic" charts={ETCD_TRAFFIC} namespace={shown.name} />}
          {shown.state && <RecentEvents range={shown.state.head} />}
        </>
      )}
    </>
  );
}
