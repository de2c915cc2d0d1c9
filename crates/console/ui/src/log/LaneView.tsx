import type { JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { DemoNode, Lane, RangeLog, Schemas } from "../api/types";
import { Badge, State } from "../components/basics";
import { Canvas, type Pen } from "../components/Canvas";
import { NodeLink } from "../components/links";
import { bytes, count, label } from "../core/format";
import { FaultBadges, FaultButtons } from "../demo/Faults";
import { drawLane, LANE_HEIGHT, termColor } from "./draw";
import { describeEntries, laneAxis, laneNote, leaderOf, type Axis } from "./model";

function Role({ lane: { store, replica, missing }, log }: { lane: Lane; log: RangeLog }): JSX.Element | null {
  if (missing) return <Badge tone="bad">No answer</Badge>;
  if (!replica) return null;
  return (
    <>
      {replica.role === "leader" && store !== log.leader_store ? (
        <Badge tone="warn">Deposed</Badge>
      ) : (
        <State state={replica.role} />
      )}
      <Badge>
        <i class={`swatch ${termColor(replica.term)}`} /> Term {replica.term}
      </Badge>
      {replica.has_lease && <Badge tone="good">Lease</Badge>}
      {replica.quiesced && <Badge>Quiesced</Badge>}
    </>
  );
}

function Snapshot({ bytes: done, total_bytes: total }: Schemas["SnapshotProgress"]): JSX.Element {
  return (
    <p class="note row accent">
      Receiving a snapshot: {bytes(done)}
      {total > 0 && (
        <>
          {" "}
          of about {bytes(total)}
          <progress aria-label="Snapshot" value={done} max={total} />
        </>
      )}
    </p>
  );
}

interface Props {
  lane: Lane;
  log: RangeLog;
  axis: Axis;
  width: number;
  diverged: number;
  demo: DemoNode | undefined;
}

export function LaneView({ lane, log, axis, width, diverged, demo }: Props): JSX.Element {
  const { replica, store, missing } = lane;
  const [pointer, setPointer] = useState<number>();
  const pointed =
    pointer === undefined
      ? undefined
      : replica?.entries.find(
          ({ index }) => index === laneAxis(axis, replica.last_index).first + Math.floor(pointer / axis.slotWidth),
        );
  const snapshot =
    !missing &&
    (replica?.incoming_snapshot ?? leaderOf(log)?.followers.find((follower) => follower.store === store)?.snapshot);
  const [tone, note] = laneNote(lane, log, diverged);
  const entries = describeEntries(replica?.entries ?? []);
  const picture = JSON.stringify([axis, replica, diverged, missing]);
  // eslint-disable-next-line react-hooks/exhaustive-deps -- compared by value, so that an idle lane is not redrawn
  const draw = useMemo(() => (pen: Pen) => drawLane(pen, axis, replica, diverged, missing), [picture]);
  return (
    <div class="lane" role="group" aria-label={`Replica on store ${store}`}>
      <div class="row spread">
        <div class="row">
          <h3>
            <NodeLink id={store} />
          </h3>
          <Role lane={lane} log={log} />
          {demo && <FaultBadges node={demo} />}
        </div>
        {demo && <FaultButtons node={demo} />}
      </div>
      <Canvas
        role="img"
        aria-label={`Log of store ${store}: ${entries}`}
        width={width}
        height={LANE_HEIGHT}
        draw={draw}
        onMouseMove={(event) => setPointer(event.offsetX)}
        onMouseLeave={() => setPointer(undefined)}
      />
      <div class="lane-foot">
        {pointed ? (
          <p class="note">
            Entry {count(pointed.index)} · term {pointed.term} · {label(pointed.kind)} · {bytes(pointed.bytes)}
          </p>
        ) : snapshot ? (
          <Snapshot {...snapshot} />
        ) : (
          <p class={`note ${tone}`}>{note}</p>
        )}
        <ul class="legend" aria-label="Indexes">
          <li>
            <i class="mark applied" />
            Applied <b>{count(replica?.applied_index)}</b>
          </li>
          <li>
            <i class="mark commit" />
            Commit <b>{count(replica?.committed_index)}</b>
          </li>
          <li>
            <i class="mark last" />
            Last <b>{count(replica?.last_index)}</b>
          </li>
        </ul>
      </div>
    </div>
  );
}
