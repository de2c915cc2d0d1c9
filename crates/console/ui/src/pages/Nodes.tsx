import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Node } from "../api/types";
import { Empty, Facts, Notice, PageHead, Prose } from "../components/basics";
import { ChangeButton } from "../components/forms";
import { NodeLink } from "../components/links";
import { Certificate, Disk, encryptionFacts, hasFigures, NodeState } from "../components/node";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { NONE, bytes, count, duration } from "../core/format";
import { usePoll } from "../hooks/poll";
import { useSession } from "../hooks/session";
import { Charts, RESOURCES, TRAFFIC } from "../panels/Charts";
import { Explain } from "../panels/Explain";
import { RecentEvents } from "../panels/RecentEvents";
import { RoundTrips } from "../panels/RoundTrips";

const ALL_CHARTS = [...TRAFFIC, ...RESOURCES];

const held = (node: Node, what: "leaders" | "replicas") => (hasFigures(node) ? count(node[what]) : NONE);
const files = (node: Node) => (hasFigures(node) ? bytes(node.used_bytes) : NONE);
const syncTime = (node: Node) => duration(node.figures.sync_ms ?? node.sync_ms);

export function Nodes(): JSX.Element {
  const source = usePoll(api.nodes());
  return (
    <>
      <PageHead
        title="Nodes"
        about="Each node is named by its store, as in commands and logs. Open one to see its placement decisions, or to drain it."
      />
      <Panel title="All nodes" source={source}>
        {({ nodes, meta }) => (
          <Table
            name="Nodes"
            rows={nodes}
            id={(node) => node.store}
            empty="No nodes are known."
            columns={[
              [
                "Store",
                (node) => (
                  <>
                    <NodeLink id={node.store} />
                    <br />
                    <small class="muted">{node.address}</small>
                  </>
                ),
              ],
              ["State", (node) => <NodeState node={node} />],
              ["Zone", (node) => node.zone || NONE],
              ["Build", (node) => node.version ?? NONE],
              ["Leaders", (node) => held(node, "leaders"), "number"],
              ["Replicas", (node) => held(node, "replicas"), "number"],
              ["Files", files, "number"],
              ["Disk", (node) => <Disk node={node} />],
              ["Sync time", syncTime, "number"],
              ["Uptime", (node) => duration(node.uptime_ms), "number"],
              ["Certificate", (node) => <Certificate node={node} now={meta.time_ms} />],
            ]}
          />
        )}
      </Panel>
      <Panel title="Round trips" source={source}>
        {({ nodes }) => <RoundTrips nodes={nodes} />}
      </Panel>
      <Charts title="History" charts={RESOURCES} />
    </>
  );
}

function Drain({ node: { store, state } }: { node: Node }): JSX.Element {
  const undo = state === "draining";
  const verb = undo ? "Stop draining" : "Drain";
  return (
    <ChangeButton verb={verb} title={`${verb} store ${store}`} apply={() => api.drain(store, undo)}>
      <p>
        {undo
          ? "The node may lead ranges again."
          : "The node hands its leaderships to other nodes and keeps its replicas. You can undo this."}
      </p>
    </ChangeButton>
  );
}

export function NodeDetail({ id }: { id: string }): JSX.Element {
  const nodes = usePoll(api.nodes());
  const { may_operate } = useSession();
  const node = nodes.data?.nodes.find(({ store }) => store === id);
  return (
    <>
      <PageHead title={`Store ${id}`} about={node?.address}>
        <div class="row">
          <a class="button" href={`#/ranges?store=${id}`}>
            Its ranges
          </a>
          <a class="button" href={`#/settings?store=${id}`}>
            Its settings
          </a>
        </div>
      </PageHead>
      <Panel title="Summary" source={nodes} actions={may_operate && node && <Drain node={node} />}>
        {({ meta }) =>
          !node ? (
            <Empty>The cluster has no store {id}.</Empty>
          ) : (
            <>
              <NodeState node={node} />
              {node.not_ready && (
                <Notice tone="warn">
                  <Prose text={node.not_ready} />
                </Notice>
              )}
              <Facts
                items={{
                  Zone: node.zone || NONE,
                  Build: node.version ?? NONE,
                  Uptime: duration(node.uptime_ms),
                  Leaders: held(node, "leaders"),
                  Replicas: held(node, "replicas"),
                  "Sync time": syncTime(node),
                  Files: files(node),
                  Disk: <Disk node={node} />,
                  "Disk reserve": bytes(node.reserve_bytes),
                  Connections: count(node.connections),
                  "HTTP address": node.http || NONE,
                  TLS: node.tls ?? NONE,
                  Certificate: <Certificate node={node} now={meta.time_ms} />,
                  ...encryptionFacts(node),
                }}
              />
            </>
          )
        }
      </Panel>
      {node && (
        <>
          <div class="columns">
            <Explain store={id} />
            <RecentEvents store={id} />
          </div>
          <Charts title="History" charts={ALL_CHARTS} store={id} />
        </>
      )}
    </>
  );
}
