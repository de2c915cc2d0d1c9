import type { JSX } from "preact";
import { useCallback, useRef, useState } from "preact/hooks";
import { api } from "../api/routes";
import type { Demo, Lane, RangeLog } from "../api/types";
import { Canvas, type Pen } from "../components/Canvas";
import { Icon } from "../components/Icon";
import { Panel } from "../components/Panel";
import { Table, type Column } from "../components/Table";
import { bytes, count, NONE } from "../core/format";
import { LOG_POLL_MS, usePoll } from "../hooks/poll";
import { useWidth } from "../hooks/width";
import { AXIS_HEIGHT, drawAxis, MARGIN, termColor } from "./draw";
import { LaneView } from "./LaneView";
import { divergedFrom, leaderOf, learnTerms, sharedAxis, type TermStarts } from "./model";

function distinct(lanes: Lane[], field: "term" | "index"): number[] {
  return [...new Set(lanes.flatMap((lane) => lane.replica?.entries.map((entry) => entry[field]) ?? []))].sort(
    (a, b) => a - b,
  );
}

function Legend({ lanes }: { lanes: Lane[] }): JSX.Element {
  return (
    <ul class="legend" aria-label="Legend">
      {distinct(lanes, "term").map((term) => (
        <li key={term}>
          <i class={`swatch ${termColor(term)}`} />
          Term {term}
        </li>
      ))}
      <li>
        <i class="cell solid neutral" />
        Committed
      </li>
      <li>
        <i class="cell neutral" />
        Not known to be committed
      </li>
      <li>
        <i class="cell bad" aria-hidden="true">
          ×
        </i>
        Diverged
      </li>
      <li>
        <i class="cell solid neutral" aria-hidden="true">
          •
        </i>
        Not a write
      </li>
    </ul>
  );
}

function Entries({ lanes }: { lanes: Lane[] }): JSX.Element {
  const [open, setOpen] = useState(false);
  const columns = lanes.map(({ store, replica }): Column<number> => [
    `Store ${store}`,
    (index) => {
      const entry = replica?.entries.find((entry) => entry.index === index);
      return entry ? `term ${entry.term}, ${entry.kind}, ${bytes(entry.bytes)}` : NONE;
    },
  ]);
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>Entries as a table</summary>
      {open && (
        <Table
          name="Log entries"
          rows={distinct(lanes, "index").reverse()}
          columns={[["Index", count], ...columns]}
          empty="The logs are empty."
        />
      )}
    </details>
  );
}

function Lanes({ log, demo }: { log: RangeLog; demo: Demo | undefined }): JSX.Element {
  const [box, width] = useWidth();
  const terms = useRef<TermStarts>(new Map());
  terms.current = learnTerms(terms.current, log.lanes);
  const leader = leaderOf(log);
  const axis = sharedAxis(log.lanes, width - MARGIN);
  const { first, slots, slotWidth } = axis;
  const draw = useCallback((pen: Pen) => drawAxis(pen, { first, slots, slotWidth }), [first, slots, slotWidth]);
  const answering = log.lanes.filter((lane) => !lane.missing).length;
  const minority = answering * 2 <= log.lanes.length;
  return (
    <>
      <p class={`notice ${minority ? "bad" : leader ? "neutral" : "warn"}`} role="status" aria-label="Leadership">
        <b>{leader ? `Store ${log.leader_store ?? NONE} leads in term ${leader.term}.` : "No leader answers."}</b>{" "}
        Replicas answering: {answering} of {log.lanes.length}.{minority && " Elections and commits need a majority."}
      </p>
      <div ref={box}>
        <Canvas aria-hidden="true" width={width} height={AXIS_HEIGHT} draw={draw} />
        {log.lanes.map((lane) => (
          <LaneView
            key={lane.store}
            lane={lane}
            log={log}
            axis={axis}
            width={width}
            diverged={lane.replica ? divergedFrom(lane.replica, leader, terms.current) : Infinity}
            demo={demo?.nodes.find((node) => node.store === lane.store)}
          />
        ))}
      </div>
      <Legend lanes={log.lanes} />
      <Entries lanes={log.lanes} />
    </>
  );
}

export function LiveLog({ range, demo }: { range: string; demo: Demo | undefined }): JSX.Element {
  const [paused, setPaused] = useState(false);
  const log = usePoll(api.log(range), LOG_POLL_MS, !paused);
  const pause = (
    <button class={paused ? "primary" : undefined} onClick={() => setPaused(!paused)}>
      <Icon name={paused ? "play" : "pause"} />
      {paused ? "Resume" : "Pause"}
    </button>
  );
  return (
    <Panel title="Replicated log" source={log} actions={pause}>
      {(data) => <Lanes log={data} demo={demo} />}
    </Panel>
  );
}
