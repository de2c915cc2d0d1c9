import assert from "node:assert/strict";
import { test } from "node:test";
import { whyIncomplete } from "../src/core/gaps";
import { meta } from "./meta";

void test("an empty list is trusted only if every source has answered", () => {
  const missing = [{ store: "2", address: "b:1", reason: "timed out", old_build: false }];
  const noLeader = { ...meta, placement_error: "placement has no leader" };
  assert.deepEqual(
    [meta, undefined, noLeader, { ...meta, missing }, { ...noLeader, missing }].map((it) => whyIncomplete(it, false)),
    [
      undefined,
      undefined,
      "Unknown, because there is no data from the placement leader.",
      "Unknown, because there is no data from store 2.",
      "Unknown, because there is no data from the placement leader, store 2.",
    ],
  );
  assert.equal(whyIncomplete(meta, true), "Unknown, because the last request failed.");
});
