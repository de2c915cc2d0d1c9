import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Node, Status } from "../api/types";
import { Empty, Facts, PageHead, Prose } from "../components/basics";
import { Icon } from "../components/Icon";
import { NodeLink } from "../components/links";
import { Disk, hasFigures, NodeState } from "../components/node";
import { Panel } from "../components/Panel";
import { bytes, count, label, plural } from "../core/format";
import type { Tone } from "../core/tone";
import { Bank, useDemo } from "../demo/Bank";
import { usePoll } from "../hooks/poll";
import { useSession } from "../hooks/session";
import { Charts, TRAFFIC } from "../panels/Charts";
import { LastBackups } from "../panels/LastBackups";

function Findings(props: { title: string; tone: Tone; findings: Status["problems"] }): JSX.Element | null {
  const { title, tone, findings } = props;
  if (findings.length === 0) return null;
  return (
    <>
      <h3>{title}</h3>
      <ul class="stack" aria-label={title}>
        {findings.map((finding, index) => (
          <li key={index} class={`notice ${tone}`}>
            <p class="row spread">
              <b>
                <Prose text={finding.message} />
              </b>
              {finding.store && <NodeLink id={finding.store} />}
            </p>
            <Prose text={finding.hint} />
          </li>
        ))}
      </ul>
    </>
  );
}

function Health({ status }: { status: Status }): JSX.Element {
  const tone = ({ healthy: "good", degraded: "warn", unavailable: "bad" } as const)[status.verdict];
  const nodes = (status.nodes_up ?? 0) + (status.nodes_down ?? 0);
  // Placement notices a dead node seconds later than the health check does.
  const down = Math.max(status.nodes_down ?? 0, status.problems.filter(({ kind }) => kind === "down").length);
  return (
    <>
      <div class={`verdict ${tone}`} role="status" aria-label="Verdict">
        <Icon name={tone} />
        <div>
          <strong>
            {label(status.verdict)}
            {status.warnings.length > 0 && `, with ${plural(status.warnings.length, "warning")}`}
          </strong>
          <p>
            <Prose text={status.summary} />
          </p>
        </div>
      </div>
      <Findings title="Problems" tone={tone} findings={status.problems} />
      <Findings title="Warnings" tone="warn" findings={status.warnings} />
      {status.notes.map((note) => (
        <p key={note} class="muted">
          <Prose text={note} />
        </p>
      ))}
      {status.nodes_up === null ? (
        <p class="muted">Cluster totals need a placement leader. This page shows what the remaining nodes report.</p>
      ) : (
        <Facts
          large
          items={{
            "Nodes up": `${nodes - down} of ${nodes}`,
            Ranges: count(status.ranges),
            Leaderless: <ProblemRanges filter="leaderless" total={status.leaderless} />,
            "Under-replicated": <ProblemRanges filter="under_replicated" total={status.under_replicated} />,
            "Changes in progress": count(status.operators),
            "Replication factor": count(status.replication_factor),
          }}
        />
      )}
    </>
  );
}

function ProblemRanges({ filter, total }: { filter: string; total: number | null }): JSX.Element {
  return total ? <a href={`#/ranges?filter=${filter}`}>{count(total)}</a> : <>{count(total)}</>;
}

function Zones({ nodes }: { nodes: Node[] }): JSX.Element {
  const members = nodes.filter((node) => node.state !== "decommissioned").sort((a, b) => a.zone.localeCompare(b.zone));
  if (members.length === 0) return <Empty>No nodes are known.</Empty>;
  return (
    <ul class="cards">
      {members.map((node) => (
        <li key={node.store} class="card" aria-label={`Store ${node.store}`}>
          <div class="row spread">
            <h3>
              <NodeLink id={node.store} />
            </h3>
            <NodeState node={node} />
          </div>
          <p class="muted">
            {node.zone ? (
              <>
                Zone <bdi>{node.zone}</bdi>
              </>
            ) : (
              "No zone"
            )}{" "}
            · {node.address}
          </p>
          {hasFigures(node) && (
            <>
              <p>
                {plural(node.leaders, "leader")} · {plural(node.replicas, "replica")} · {bytes(node.used_bytes)} of
                files
              </p>
              <Disk node={node} />
            </>
          )}
        </li>
      ))}
    </ul>
  );
}

export function Overview(): JSX.Element {
  const status = usePoll(api.status());
  const nodes = usePoll(api.nodes());
  const { may_hold } = useSession();
  const demo = useDemo();
  const store = status.data?.store;
  return (
    <>
      <PageHead title="Overview" about={`The cluster as seen from ${store ? `store ${store}` : "this node"}.`} />
      {demo && <Bank demo={demo} />}
      <Panel title="Cluster health" source={status}>
        {(data) => <Health status={data} />}
      </Panel>
      <Charts title="Traffic" charts={TRAFFIC} />
      <Panel title="Nodes by zone" source={nodes}>
        {(data) => <Zones nodes={data.nodes} />}
      </Panel>
      {may_hold && <LastBackups />}
    </>
  );
}
