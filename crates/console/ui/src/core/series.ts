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
