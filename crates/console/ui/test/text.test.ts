import assert from "node:assert/strict";
import { test } from "node:test";
import { bytes, capitalized, duration, visibleJson } from "../src/core/format";
import { parseRoute, withQuery } from "../src/core/route";

void test("control and direction characters are escaped at any depth, and other text is kept", () => {
  assert.deepEqual(visibleJson({ rows: [{ key: "a\u202e\n\u2066\u009b", size: 1 }, null], zone: "<b>é東" }), {
    rows: [{ key: "a\\u{202e}\\u{a}\\u{2066}\\u{9b}", size: 1 }, null],
    zone: "<b>é東",
  });
});

void test("figures get a unit, and zero differs from unknown", () => {
  assert.deepEqual([null, 0, 1023, 1536, 2 ** 40].map(bytes), ["–", "0 B", "1023 B", "1.5 KiB", "1 TiB"]);
  assert.deepEqual([0.25, 1500, 180_000, 259_200_000].map(duration), ["0.25 ms", "1.5 s", "3 min", "3 days"]);
});

void test("a setting's name keeps its case", () => {
  assert.deepEqual(["no leader", "split_size is 0"].map(capitalized), ["No leader", "split_size is 0"]);
});

void test("any key survives the address bar", () => {
  const key = "a/b?c=%zz&#+ ";
  const route = parseRoute(withQuery("#/ranges/7", { key, filter: null, offset: 0 }));
  assert.deepEqual([route.page, route.id, Object.fromEntries(route.query)], ["ranges", "7", { key, offset: "0" }]);
  assert.equal(parseRoute("").page, "overview");
});
