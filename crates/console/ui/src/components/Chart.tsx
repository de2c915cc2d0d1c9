import type { JSX } from "preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { bytes, clock, NONE } from "../core/format";
import { ThemeContext, token } from "../hooks/theme";
import { useWidth } from "../hooks/width";

const HEIGHT = 170;
const COLORS = 6;
/** Tick distances that are round in KiB, MiB and so on. */
const BYTE_STEPS = Array.from({ length: 53 }, (_, power) => 2 ** power);

type Format = (value: number) => string;

export interface Line {
  name: string;
  values: (number | null)[];
}

/** The points between two gaps, which a line alone would not show. */
function lonePoints(plot: uPlot, series: number): number[] {
  const values = Array.from<number | null | undefined>(plot.data[series] ?? []);
  return values.flatMap((value, at) => (value != null && values[at - 1] == null && values[at + 1] == null ? at : []));
}

function options(
  width: number,
  lines: number,
  format: Format,
  onCursor: (index: number | null) => void,
): uPlot.Options {
  const axis: uPlot.Axis = {
    stroke: token("muted"),
    font: `11px ${token("sans")}`,
    ticks: { show: false },
    grid: { stroke: token("line"), width: 1 },
  };
  const series = Array.from({ length: lines }, (_, index): uPlot.Series => {
    const color = token(`series-${index % COLORS}`);
    return {
      stroke: color,
      fill: lines === 1 ? `${color}1f` : undefined,
      width: 1.75,
      points: { show: false, filter: lonePoints, size: 4, fill: color },
    };
  });
  return {
    width,
    height: HEIGHT,
    ms: 1,
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: { y: { range: (_plot, _min, max) => [0, max > 0 ? max * 1.1 : 1] } },
    axes: [
      {
        ...axis,
        size: 26,
        space: 60,
        grid: { show: false },
        values: (_plot, ticks, _axis, _space, step) => ticks.map((at) => clock(at).slice(0, step < 60_000 ? 8 : 5)),
      },
      {
        ...axis,
        ...(format === bytes && { incrs: BYTE_STEPS }),
        size: 58,
        space: 24,
        values: (_plot, ticks) => ticks.map(format),
      },
    ],
    series: [{}, ...series],
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx ?? null)] },
  };
}

/** A time series chart. Its legend gives the latest values, or those under the pointer. */
export function Chart({
  title,
  times,
  lines,
  format,
}: {
  title: string;
  times: number[];
  lines: Line[];
  format: Format;
}): JSX.Element {
  const [box, width] = useWidth();
  const plot = useRef<uPlot>(null);
  const theme = useContext(ThemeContext);
  const [cursor, setCursor] = useState<number | null>(null);
  useEffect(() => {
    if (!box.current || width === 0) return;
    const created = new uPlot(options(width, lines.length, format, setCursor), undefined, box.current);
    plot.current = created;
    return () => {
      created.destroy();
      plot.current = null;
    };
  }, [box, width, lines.length, format, theme]);
  useEffect(
    () => plot.current?.setData([times, ...lines.map((line) => line.values)]),
    [times, lines, width, format, theme],
  );
  const at = cursor === null ? undefined : times[cursor];
  return (
    <figure class="chart" aria-label={title}>
      <figcaption>
        <h3>
          {title} {at !== undefined && <span class="muted">at {clock(at)}</span>}
        </h3>
        <ul class="legend">
          {lines.map((line, index) => {
            const value = line.values.at(cursor ?? -1);
            return (
              <li key={line.name}>
                <i class={`swatch series-${index % COLORS}`} />
                {line.name}: <b>{value == null ? NONE : format(value)}</b>
              </li>
            );
          })}
        </ul>
      </figcaption>
      <div ref={box} class="plot" aria-hidden="true" />
    </figure>
  );
}
