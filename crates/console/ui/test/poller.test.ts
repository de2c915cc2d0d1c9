import assert from "node:assert/strict";
import { test } from "node:test";
import { Poller, RETRY_MS } from "../src/core/poller";

/** An active poller whose requests take 30 ms and end when the test says so. */
function started(intervalMs: number) {
  let now = 0;
  const requests: ((succeeded: boolean) => void)[] = [];
  const timers = new Map<() => void, number>();
  const poller = new Poller(
    () => new Promise((resolve) => requests.push(resolve)),
    () => intervalMs,
    {
      now: () => now,
      after(ms, run) {
        timers.set(run, ms);
        return () => timers.delete(run);
      },
    },
  );
  poller.setActive(true);
  const answer = async (succeeded = true) => {
    now += 30;
    requests.at(-1)?.(succeeded);
    await Promise.resolve();
    return [...timers.values()];
  };
  return { poller, requests, timers, answer };
}

void test("a poller keeps its rate, and slows down after a failure", async () => {
  const { timers, answer } = started(200);
  assert.deepEqual(await answer(), [170]);
  for (const fire of timers.keys()) fire();
  assert.deepEqual(await answer(false), [RETRY_MS]);
});

void test("refreshes during a request become one request after it", async () => {
  const { poller, requests, answer } = started(Infinity);
  poller.refresh();
  poller.refresh();
  assert.equal(requests.length, 1);
  await answer();
  assert.deepEqual(await answer(), []);
  assert.equal(requests.length, 2);
});

void test("an inactive poller sends nothing, and resumes at once", async () => {
  const { poller, requests, answer } = started(200);
  poller.setActive(false);
  assert.deepEqual(await answer(), []);
  assert.equal(requests.length, 1);
  poller.setActive(true);
  assert.equal(requests.length, 2);
});
