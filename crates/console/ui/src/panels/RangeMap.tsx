import type { JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import { api } from "../api/routes";
import type { CompactRanges } from "../api/types";
import { Choice, Empty } from "../components/basics";
import type { Pen } from "../components/Canvas";
import { CellPicker, HeatScale } from "../components/CellPicker";
import { OffsetPager } from "../components/forms";
import { Panel } from "../components/Panel";
import { bytes, count, label, plural } from "../core/format";
import { cellOrigin, heatLevel, squares } from "../core/grid";
import { toneOf } from "../core/tone";
import { PAGE_POLL_MS, usePoll } from "../hooks/poll";
import { navigate } from "../hooks/route";
import { token } from "../hooks/theme";
import { useWidth } from "../hooks/width";

/** The map of a large cluster is polled less often, so that it fetches at most this many ranges per second. */
const RANGES_PER_POLL = 2000;
/** The ranges on one page of the map, which the placement leader sends in one response. */
const PAGE_SIZE = 4000;
const HEIGHT = 260;
const MODES = { leaders: "Leader", states: "State", loads: "Load", sizes: "Size" };

type Mode = keyof typeof MODES;

/** The name of each range's colour, and the legend for them. */
function coloring(ranges: CompactRanges, mode: Mode): [string[], JSX.Element | JSX.Element[]] {
  if (mode === "loads" || mode === "sizes") {
    const max = ranges[mode].reduce((a, b) => Math.max(a, b), 0);
    return [
      ranges[mode].map((value) => `heat-${heatLevel(value, max)}`),
      <HeatScale max={mode === "sizes" ? bytes(max) : `${count(max)} requests/s`} />,
    ];
  }
  const color =
    mode === "states" ? toneOf : (store: string) => (store === "0" ? "bad" : `series-${(Number(store) - 1) % 6}`);
  const name = mode === "states" ? label : leaderName;
  const counts = new Map<string, number>();
  for (const value of ranges[mode]) counts.set(value, (counts.get(value) ?? 0) + 1);
  const legend = [...counts].sort().map(([value, total]) => (
    <li key={value}>
      <i class={`swatch ${color(value)}`} />
      {name(value)}: <b>{count(total)}</b>
    </li>
  ));
  return [ranges[mode].map(color), legend];
}

const leaderName = (store = "0") => (store === "0" ? "No leader" : `Led by store ${store}`);

function Squares({ ranges, mode }: { ranges: CompactRanges; mode: Mode }): JSX.Element {
  const [box, width] = useWidth();
  const { ids } = ranges;
  const { grid, legend, draw } = useMemo(() => {
    const grid = squares(ranges.ids.length, width, HEIGHT);
    const [colors, legend] = coloring(ranges, mode);
    const side = grid.cellWidth - (grid.cellWidth > 12 ? 2 : 1);
    const draw = (pen: Pen) => {
      for (const color of new Set(colors)) {
        pen.fillStyle = token(color);
        colors.forEach((own, cell) => {
          if (own !== color) return;
          const { x, y } = cellOrigin(grid, cell);
          pen.fillRect(x, y, side, side);
        });
      }
      if (side < 30) return;
      pen.textAlign = "center";
      ranges.ids.forEach((id, cell) => {
        const { x, y } = cellOrigin(grid, cell);
        pen.fillStyle = token(/^heat-[0-4]/.test(colors[cell] ?? "") ? "text" : "surface");
        pen.fillText(id, x + side / 2, y + side / 2, side - 4);
      });
    };
    return { grid, legend, draw };
  }, [ranges, mode, width]);
  const describe = (at: number) =>
    [
      `Range ${ids[at] ?? ""}`,
      `from ${ranges.start_tuples?.[at] ?? ranges.starts[at] ?? ""}`,
      leaderName(ranges.leaders[at]),
      label(ranges.states[at] ?? ""),
      bytes(ranges.sizes[at]),
      `${count(ranges.loads[at])} requests/s`,
    ].join(" · ");
  return (
    <div ref={box} class="stack">
      <ul class="legend" aria-label="Legend">
        {legend}
      </ul>
      {width > 0 && (
        <CellPicker
          name={`Map of ${plural(ids.length, "range")}`}
          grid={grid}
          width={width}
          height={Math.ceil(grid.cells / grid.columns) * grid.cellHeight}
          draw={draw}
          describe={describe}
          open={(at) => navigate(`ranges/${ids[at] ?? ""}`)}
        />
      )}
    </div>
  );
}

/** Each range of one page as a square, in key order. */
export function RangeMap(): JSX.Element {
  const [mode, setMode] = useState<Mode>("leaders");
  const [offset, setOffset] = useState(0);
  const source = usePoll(api.rangeMap(offset, PAGE_SIZE), pollInterval);
  const total = source.data?.total ?? 0;
  return (
    <>
      <Panel
        title="Range map"
        source={source}
        actions={<Choice name="Colour by" options={MODES} value={mode} onChange={setMode} />}
      >
        {({ compact }) =>
          compact?.ids.length ? (
            <Squares ranges={compact} mode={mode} />
          ) : (
            <Empty>{offset > 0 ? "The ranges end before this page." : "No node has reported a range."}</Empty>
          )
        }
      </Panel>
      {(offset > 0 || total > PAGE_SIZE) && (
        <OffsetPager
          name="Paging of the map"
          offset={offset}
          size={PAGE_SIZE}
          shown={source.data?.compact?.ids.length ?? 0}
          total={total}
          go={setOffset}
        />
      )}
    </>
  );
}

function pollInterval({ total }: { total: number }): number {
  return PAGE_POLL_MS * Math.max(1, Math.min(total, PAGE_SIZE) / RANGES_PER_POLL);
}
