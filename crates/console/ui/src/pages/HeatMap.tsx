import type { JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import { api } from "../api/routes";
import type { Schemas } from "../api/types";
import { Choice, Empty, PageHead } from "../components/basics";
import type { Pen } from "../components/Canvas";
import { CellPicker, HeatScale } from "../components/CellPicker";
import { Panel } from "../components/Panel";
import { clock, count } from "../core/format";
import { HEAT_LEVELS, cellOrigin, heatLevel, type Grid } from "../core/grid";
import { resample, type Heat } from "../core/heat";
import { usePoll } from "../hooks/poll";
import { navigate } from "../hooks/route";
import { token } from "../hooks/theme";
import { useWidth } from "../hooks/width";
import { Busiest } from "../panels/Busiest";

const HEIGHT = 512;
const AXIS_HEIGHT = 24;
const PERIODS = { recent: "10 min", hour: "1 hour", all: "3 hours" };
const SCALES = {
  recent: { periodMs: 600_000, stepMs: 10_000 },
  hour: { periodMs: 3_600_000, stepMs: 60_000 },
  all: { periodMs: 10_800_000, stepMs: 60_000 },
};

type Scale = (typeof SCALES)["recent"];

function drawCells(pen: Pen, heat: Heat, grid: Grid): void {
  const colors = Array.from({ length: HEAT_LEVELS }, (_, level) => token(`heat-${level}`));
  const splits = new Path2D();
  // Large cells get a gap, so that neighbours of one colour stay distinct.
  const gap = Math.min(grid.cellWidth, grid.cellHeight) >= 12 ? 2 : 0;
  heat.cells.forEach((cell, at) => {
    if (!cell) return;
    const { x, y } = cellOrigin(grid, at);
    pen.fillStyle = colors[heatLevel(cell.load, heat.max)] ?? "";
    pen.fillRect(Math.floor(x), Math.floor(y), Math.ceil(grid.cellWidth) - gap, Math.ceil(grid.cellHeight) - gap);
    if (cell.split) splits.addPath(new Path2D(`M${x} ${y - 6}l6 6l-6 6l-6 -6z`));
  });
  pen.fillStyle = token("text");
  pen.strokeStyle = token("surface");
  pen.fill(splits);
  pen.stroke(splits);
}

function drawLabels(pen: Pen, { keys, times }: Heat, grid: Grid): void {
  pen.fillStyle = token("muted");
  pen.textAlign = "right";
  for (let x = times.length - 1; x >= 0; x -= Math.ceil(100 / grid.cellWidth)) {
    pen.fillText(clock(times[x] ?? 0), grid.left + (x + 1) * grid.cellWidth, HEIGHT + 14);
  }
  pen.font = `11px ${token("mono")}`;
  const half = Math.floor((grid.left - 16) / pen.measureText("00").width);
  for (let row = 0; row < keys.length; row += Math.ceil(24 / grid.cellHeight)) {
    const key = keys[row] ?? "";
    pen.fillText(
      key.length > 2 * half + 1 ? `${key.slice(0, half)}…${key.slice(-half)}` : key,
      grid.left - 8,
      row * grid.cellHeight + 7,
    );
  }
}

function Cells({ bounds, bound_tuples, columns, periodMs, stepMs }: Schemas["HeatMap"] & Scale): JSX.Element {
  const [box, width] = useWidth();
  const heat = useMemo(() => {
    const names = bounds.map((bound, at) => bound_tuples?.[at] ?? bound);
    return resample({ bounds: names, columns }, periodMs, stepMs);
  }, [bounds, bound_tuples, columns, periodMs, stepMs]);
  const { grid, draw } = useMemo(() => {
    const left = Math.min(170, Math.round(width / 3));
    const grid = {
      left,
      cells: heat.cells.length,
      columns: heat.times.length,
      cellWidth: (width - left) / heat.times.length,
      cellHeight: HEIGHT / heat.keys.length,
    };
    return {
      grid,
      draw: (pen: Pen) => {
        drawCells(pen, heat, grid);
        drawLabels(pen, heat, grid);
      },
    };
  }, [heat, width]);
  const describe = (at: number) => {
    const cell = heat.cells[at];
    const place = `${clock(heat.times[at % grid.columns] ?? 0)} · from ${heat.keys[Math.floor(at / grid.columns)] ?? ""}`;
    if (!cell) return `No data · ${place}`;
    return `Range ${cell.range}${cell.ranges > 1 ? `, the busiest of ${cell.ranges}` : ""} · ${count(cell.load)} requests/s · ${place}${cell.split ? " · split" : ""}`;
  };
  const open = (at: number) => {
    const cell = heat.cells[at];
    if (cell) navigate(`ranges/${cell.range}`);
  };
  return (
    <div ref={box} class="stack">
      <ul class="legend" aria-label="Legend">
        <HeatScale max={`${count(heat.max)} requests/s`} />
        <li>
          <b aria-hidden="true">◆</b> Split
        </li>
      </ul>
      {width > 0 && (
        <CellPicker
          name="Heat map"
          grid={grid}
          width={width}
          height={HEIGHT + AXIS_HEIGHT}
          first={grid.columns - 1}
          draw={draw}
          describe={describe}
          open={open}
        />
      )}
    </div>
  );
}

function Load(scale: Scale): JSX.Element {
  return (
    <Panel title="Load by key and time" source={usePoll(api.heatMap(scale.periodMs))}>
      {(data) =>
        data.columns.some((column) => column.starts.length > 0) ? (
          <Cells {...data} {...scale} />
        ) : (
          <Empty>
            No load is recorded yet. The placement leader adds a column every 10 s, from the start of its term.
          </Empty>
        )
      }
    </Panel>
  );
}

export function HeatMap(): JSX.Element {
  const [period, setPeriod] = useState<keyof typeof PERIODS>("recent");
  return (
    <>
      <PageHead
        title="Heat map"
        about="Keys run from top to bottom, and time from left to right. A horizontal band is a hot range."
      >
        <Choice name="Period" options={PERIODS} value={period} onChange={setPeriod} />
      </PageHead>
      <Load key={period} {...SCALES[period]} />
      <Busiest />
    </>
  );
}
