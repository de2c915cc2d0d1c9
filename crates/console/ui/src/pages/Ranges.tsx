import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Schemas } from "../api/types";
import { Choice, KeySpan, Notice, PageHead, Prose, State } from "../components/basics";
import { KeySearch, OffsetPager } from "../components/forms";
import { NodeLink, RangeLink } from "../components/links";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { NONE, bytes, count, visible } from "../core/format";
import type { Query, Route } from "../core/route";
import { usePoll } from "../hooks/poll";
import { navigate } from "../hooks/route";
import { RangeMap } from "../panels/RangeMap";

const PAGE_SIZE = 50;

function RangeTable({ ranges, source, truncated }: Schemas["Ranges"]): JSX.Element {
  const local = source === "nodes";
  return (
    <>
      {local && (
        <Notice tone="warn">
          Without a placement leader, this list comes from the nodes that answer. It has no sizes or load.
        </Notice>
      )}
      {truncated && (
        <Notice tone="warn">
          <Prose text="Until a placement leader of this release responds, the console lists only some of the ranges. `cribwork ranges` lists all." />
        </Notice>
      )}
      <Table
        name="Ranges"
        rows={ranges}
        id={(range) => range.id}
        empty="No range matches."
        columns={[
          ["Range", (range) => <RangeLink id={range.id} />],
          ["Keys", (range) => <KeySpan {...range} />, "prose"],
          ["State", (range) => <State state={range.state} />],
          ["Leader", (range) => <NodeLink id={range.leader_store} />],
          [
            "On nodes",
            (range) =>
              range.replicas
                .map(({ store, role }) => (role === "voter" ? store : `${store} (${role})`))
                .sort((a, b) => parseInt(a) - parseInt(b))
                .join(", "),
          ],
          ["Size", (range) => (local ? NONE : bytes(range.size_bytes)), "number"],
          ["Requests/s", (range) => (local ? NONE : count(range.load)), "number"],
        ]}
      />
    </>
  );
}

export function Ranges({ query }: Route): JSX.Element {
  const { key, space, filter, store } = Object.fromEntries(query);
  const offset = Number(query.get("offset")) || 0;
  const list = usePoll(api.ranges({ key, space, filter, store, offset, limit: PAGE_SIZE }));
  const go = (change: Query) => navigate("ranges", { key, space, filter, store, ...change });
  const { data } = list;
  const named = (name: string, field: keyof Schemas["RangeCounts"]) =>
    data ? `${name} (${count(data.counts[field])})` : name;
  const filters = {
    "": named("All", "all"),
    leaderless: named("Leaderless", "leaderless"),
    under_replicated: named("Under-replicated", "under_replicated"),
    hot: named("Hot", "hot"),
    large: named("Large", "large"),
  };
  return (
    <>
      <PageHead
        title="Ranges"
        about="Each range is a span of keys with its own Raft group. Open one to watch its log."
      />
      <RangeMap />
      <div class="row">
        <KeySearch name="Key" text={key} space={space} onSearch={(key, space) => go({ key, space, filter: null })} />
        {store && <button onClick={() => go({ store: null })}>Clear filter: store {visible(store)}</button>}
      </div>
      <Panel
        title="Range list"
        source={list}
        actions={
          <Choice
            name="Filter"
            options={filters}
            value={filter ?? ""}
            onChange={(filter) => go({ filter, key: null })}
          />
        }
      >
        {(ranges) => <RangeTable {...ranges} />}
      </Panel>
      <OffsetPager
        offset={offset}
        size={PAGE_SIZE}
        shown={data?.ranges.length ?? 0}
        total={data?.total ?? 0}
        go={(offset) => go({ offset: offset || null })}
      />
    </>
  );
}
