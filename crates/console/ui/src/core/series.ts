import type { Series } from "../api/types";

/** An hour in steps of two seconds, which is more than a day in steps of a minute. */
export const POINTS_MAX = 1800;

type Values = Series["cluster"];

/** Appends newer points, which replace those that they overlap. A node that one side lacks gets gaps there. */
export function appendSeries(old: Series, fresh: Series): Series {
  const kept = old.times_ms.filter((time) => time < (fresh.times_ms[0] ?? Infinity));
  const join = (before: Values = {}, after: Values = {}): Values => {
    const points = (name: string) => [
      ...kept.map((_, at) => before[name]?.[at] ?? null),
      ...fresh.times_ms.map((_, at) => after[name]?.[at] ?? null),
    ];
    return Object.fromEntries(
      Object.keys({ ...before, ...after }).map((name) => [name, points(name).slice(-POINTS_MAX)]),
    );
  };
  const valuesOf = (series: Series, store: string) => series.nodes.find((node) => node.store === store)?.values;
  const stores = new Set([...old.nodes, ...fresh.nodes].map((node) => node.store));
  return {
    ...fresh,
    times_ms: [...kept, ...fresh.times_ms].slice(-POINTS_MAX),
    cluster: join(old.cluster, fresh.cluster),
    nodes: [...stores].map((store) => ({ store, values: join(valuesOf(old, store), valuesOf(fresh, store)) })),
  };
}

/** A busy node can skip a point. A longer pause means that it was down. */
const SKIPPED_STEPS_MAX = 2;

/** The points of the last `periodMs`, as times and indexes. Each pause gets a point without a value, to break the line. */
export function plotted(
  { times_ms, step_ms }: Pick<Series, "times_ms" | "step_ms">,
  periodMs: number,
): [number, number][] {
  const since = (times_ms.at(-1) ?? 0) - periodMs;
  return times_ms.flatMap((time, at): [number, number][] => {
    if (time < since) return [];
    const pauses = (times_ms[at + 1] ?? time) - time > SKIPPED_STEPS_MAX * step_ms;
    return pauses
      ? [
          [time, at],
          [time + step_ms, -1],
        ]
      : [[time, at]];
  });
}
