// Resamples the heat map, whose columns differ in duration and in buckets, to a regular grid.
import type { HeatMap } from "../api/types";

const ROWS_MAX = 256;

/** The busiest bucket that overlaps a cell. */
export interface HeatCell {
  load: number;
  range: string;
  ranges: number;
  split: boolean;
}

export interface Heat {
  /** The first key of each row. */
  keys: string[];
  /** The end of each column's period. */
  times: number[];
  /** Row by row. A period without data has no cells. */
  cells: (HeatCell | undefined)[];
  max: number;
}

export function resample(
  { bounds, columns }: Pick<HeatMap, "bounds" | "columns">,
  periodMs: number,
  stepMs: number,
): Heat {
  const end = columns.at(-1)?.time_ms ?? 0;
  const shown = columns.filter((column) => column.time_ms > end - periodMs);
  const covered = Math.max(0, ...shown.map((column) => end - column.time_ms + column.duration_ms));
  const width = Math.max(1, Math.round(Math.min(periodMs, covered) / stepMs));
  const slot = (time: number) => Math.min(width, Math.max(0, width - Math.round((end - time) / stepMs)));
  const used = [...new Set(shown.flatMap((column) => column.starts))].sort((a, b) => a - b);
  const perRow = Math.ceil(used.length / ROWS_MAX);
  const rowOf = new Map(used.map((bound, rank) => [bound, rank / perRow]));
  const keys = used.filter((_, rank) => rank % perRow === 0).map((bound) => bounds[bound] || "-inf");
  const cells = new Array<HeatCell | undefined>(keys.length * width);
  let max = 0;
  for (const column of shown) {
    const right = Math.max(1, slot(column.time_ms));
    const left = Math.min(right - 1, slot(column.time_ms - column.duration_ms));
    column.starts.forEach((bound, bucket) => {
      const load = column.loads[bucket] ?? 0;
      const cell = { load, range: column.ranges[bucket] ?? "", ranges: column.range_counts[bucket] ?? 1 };
      const top = Math.floor(rowOf.get(bound) ?? 0);
      const bottom = rowOf.get(column.starts[bucket + 1] ?? -1) ?? keys.length;
      max = Math.max(max, load);
      for (let row = top; row < bottom; row++) {
        for (let x = left; x < right; x++) {
          const old = cells[row * width + x];
          const split = old?.split === true || (row === top && x === left && column.splits.includes(bucket));
          cells[row * width + x] = { ...(old && old.load > load ? old : cell), split };
        }
      }
    });
  }
  return { keys, cells, max, times: Array.from({ length: width }, (_, x) => end - (width - 1 - x) * stepMs) };
}
