import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Range } from "../api/types";
import { Facts, KeySpan, PageHead, State } from "../components/basics";
import { ChangeButton } from "../components/forms";
import { NodeLink } from "../components/links";
import { Panel } from "../components/Panel";
import { NONE, bytes, count } from "../core/format";
import { Bank, useDemo } from "../demo/Bank";
import { usePoll } from "../hooks/poll";
import { useSession } from "../hooks/session";
import { LiveLog } from "../log/LiveLog";
import { Explain } from "../panels/Explain";
import { RecentEvents } from "../panels/RecentEvents";

function TransferLeader({ range }: { range: Range }): JSX.Element | null {
  const voters = range.replicas.filter(({ role, store }) => role === "voter" && store !== range.leader_store);
  if (voters.length === 0) return null;
  return (
    <ChangeButton
      verb="Transfer leadership"
      title={`Transfer leadership of range ${range.id}`}
      apply={(field) => api.transferLeader(range.id, field("store"))}
    >
      <label>
        New leader
        <select name="store">
          {voters.map(({ store }) => (
            <option key={store} value={store}>
              Store {store}
            </option>
          ))}
        </select>
      </label>
    </ChangeButton>
  );
}

export function RangeDetail({ id }: { id: string }): JSX.Element {
  const detail = usePoll(api.range(id));
  const demo = useDemo();
  const { may_operate } = useSession();
  const known = detail.data?.range;
  return (
    <>
      <PageHead title={`Range ${id}`} about={known ? <KeySpan {...known} /> : NONE}>
        {may_operate && known && <TransferLeader range={known} />}
      </PageHead>
      {demo && <Bank demo={demo} range={id} />}
      <div class="range">
        <div class="stack">
          <LiveLog range={id} demo={demo?.data} />
          <Panel title="Summary" source={detail}>
            {({ range, source }) => (
              <Facts
                items={{
                  State: <State state={range.state} />,
                  Size: source === "nodes" ? NONE : bytes(range.size_bytes),
                  "Requests per second": source === "nodes" ? NONE : count(range.load),
                  Epoch: `Version ${range.version}, conf ${range.conf_ver}`,
                  Replicas: range.replicas.map(({ store, role }, at) => (
                    <span key={store}>
                      {at > 0 && ", "}
                      <NodeLink id={store} />
                      {role !== "voter" && ` (${role})`}
                    </span>
                  )),
                }}
              />
            )}
          </Panel>
        </div>
        <div class="stack">
          <RecentEvents range={id} />
          <Explain range={id} />
        </div>
      </div>
    </>
  );
}
