import type { JSX } from "preact";
import type { Node } from "../api/types";
import { Badge } from "../components/basics";
import { NodeLink } from "../components/links";
import { type Column, Table } from "../components/Table";
import { NONE, duration } from "../core/format";

function Link({ from, to }: { from: Node; to: string }): JSX.Element {
  const link = from.links.find(({ store }) => store === to);
  if (!link) return <span class="muted">{NONE}</span>;
  if (link.silent) return <Badge tone="bad">no contact</Badge>;
  return (
    <>
      {link.via && <Badge tone="warn">cut, via store {link.via}</Badge>} {duration(link.round_trip_ms)}
    </>
  );
}

/** Each node's round trip to each of its peers. */
export function RoundTrips({ nodes }: { nodes: readonly Node[] }): JSX.Element {
  const rows = nodes.filter(({ links }) => links.length > 0);
  const peers = new Set(rows.flatMap(({ links }) => links.map(({ store }) => store)));
  const columns = nodes
    .filter(({ store }) => peers.has(store))
    .map(({ store }): Column<Node> => [`To store ${store}`, (node) => <Link from={node} to={store} />, "number"]);
  return (
    <Table
      name="Round trips"
      rows={rows}
      id={(node) => node.store}
      empty="No node reports a peer."
      columns={[["From", (node) => <NodeLink id={node.store} />], ...columns]}
    />
  );
}
