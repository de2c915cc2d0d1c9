import assert from "node:assert/strict";
import { test } from "node:test";
import { cellAt, cellOrigin, heatLevel, moved, squares } from "../src/core/grid";
import { resample } from "../src/core/heat";
import { appendSeries, plotted, POINTS_MAX } from "../src/core/series";
import { meta } from "./meta";

void test("pointer and keys stay within the grid", () => {
  const grid = squares(10_000, 1000, 250);
  assert.deepEqual(cellOrigin(grid, 9999), { x: 995, y: 245 });
  assert.deepEqual([cellAt(grid, 999, 249), cellAt(grid, 1000, 0), cellAt(grid, 0, 250)], [9999, undefined, undefined]);
  assert.deepEqual(
    ["ArrowUp", "ArrowDown", "End", "Tab"].map((key) => moved(grid, 3, key)),
    [3, 203, 9999, undefined],
  );
});

void test("any load differs from none", () => {
  assert.deepEqual([heatLevel(0, 0), heatLevel(1, 1e6), heatLevel(9, 9)], [0, 1, 7]);
});

void test("a heat bucket covers its keys and its period", () => {
  const columns = [
    { time_ms: 20, duration_ms: 20, starts: [0], ranges: ["1"], range_counts: [1], loads: [5], splits: [] },
    {
      time_ms: 30,
      duration_ms: 10,
      starts: [0, 2],
      ranges: ["1", "2"],
      range_counts: [1, 1],
      loads: [3, 9],
      splits: [1],
    },
  ];
  const map = { bounds: ["", "g", "m"], columns };
  const heat = resample(map, 100, 10);
  assert.deepEqual(heat.keys, ["-inf", "m"]);
  assert.deepEqual(heat.times, [10, 20, 30]);
  assert.deepEqual(
    heat.cells.map((cell) => cell?.load),
    [5, 5, 3, 5, 5, 9],
  );
  assert.equal(
    heat.cells.findIndex((cell) => cell?.split),
    5,
  );
  assert.deepEqual(
    resample(map, 100, 30).cells.map((cell) => cell?.load),
    [5, 9],
  );
});

void test("appended series replace the overlap, keep a missing node and stay bounded", () => {
  const series = (store: string, times_ms: number[], reads: number[]) => ({
    meta,
    step_ms: 1,
    times_ms,
    cluster: { reads },
    nodes: [{ store, values: { reads } }],
  });
  const joined = appendSeries(series("1", [1, 2], [10, 5]), series("2", [2, 3], [20, 30]));
  assert.deepEqual(joined.cluster.reads, [10, 20, 30]);
  assert.deepEqual(
    joined.nodes.map((node) => node.values.reads),
    [
      [10, null, null],
      [null, 20, 30],
    ],
  );
  const many = Array.from({ length: POINTS_MAX }, (_, at) => at + 4);
  const full = appendSeries(joined, series("1", many, many));
  assert.deepEqual([full.times_ms, full.cluster.reads], [many, many]);
});

void test("a line breaks where no node was running", () => {
  const points = plotted({ times_ms: [0, 2, 6, 20], step_ms: 2 }, 18);
  assert.deepEqual(points.map(String), ["2,1", "6,2", "8,-1", "20,3"]);
});
