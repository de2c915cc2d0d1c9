import assert from "node:assert/strict";
import { test } from "node:test";
import type { Lane, ReplicaStatus } from "../src/api/types";
import { describeEntries, divergedFrom, laneAxis, laneNote, learnTerms, sharedAxis } from "../src/log/model";
import { meta } from "./meta";

function replica(first: number, terms: number[], committed: number): ReplicaStatus {
  return {
    id: "1",
    role: "follower",
    term: Math.max(...terms),
    quiesced: false,
    has_lease: false,
    first_index: 1,
    last_index: first + terms.length - 1,
    committed_index: committed,
    applied_index: committed,
    entries: terms.map((term, at) => ({ index: first + at, term, kind: "write", bytes: 1 })),
    followers: [],
    incoming_snapshot: null,
    last_snapshot: null,
  };
}

const lane = (replica: ReplicaStatus, store = "1"): Lane => ({ store, replica, missing: false, age_ms: 0 });
const deposed = replica(10, [1, 1, 1, 1, 1], 10);

void test("a tail diverges where the leader has another term", () => {
  const leader = replica(10, [1, 1, 2], 10);
  assert.equal(divergedFrom(deposed, leader, new Map()), 12);
  assert.equal(divergedFrom(replica(10, [1, 1], 10), leader, new Map()), Infinity);
  assert.equal(divergedFrom(leader, deposed, new Map()), Infinity);
  assert.equal(describeEntries(leader.entries), "entries 10 to 11 of term 1, entries 12 to 12 of term 2");
});

void test("a tail stays diverged after the leader moves on, but only committed entries prove it", () => {
  const later = replica(500, [2, 2], 501);
  const seen = (committed: number) =>
    learnTerms(learnTerms(new Map(), [lane(replica(10, [1, 1, 2], committed))]), [lane(later)]);
  assert.equal(divergedFrom(deposed, later, seen(12)), 12);
  assert.equal(divergedFrom(deposed, later, seen(11)), Infinity);
});

void test("a replica that is far behind gets an axis that ends at its last entry", () => {
  const shared = sharedAxis([lane(deposed), lane(replica(500, [2], 500))], 1280);
  assert.deepEqual(shared, { first: 437, slots: 64, slotWidth: 20 });
  assert.equal(laneAxis(shared, 450), shared);
  assert.deepEqual(laneAxis(shared, 100), { first: 76, slots: 25, slotWidth: 20 });
});

void test("only the small lag of a deferred follower is called intended", () => {
  const note = (last: number, deferred: boolean) => {
    const follower = lane(replica(last, [2], last), "2");
    const followers = [{ replica: "2", store: "2", match_index: last, deferred, snapshot: null }];
    const leader = lane({ ...replica(500, [2], 500), role: "leader", first_index: 100, followers });
    return laneNote(follower, { meta, range: "7", leader_store: "1", lanes: [leader, follower] }, Infinity)[1];
  };
  assert.match(note(490, true), /^Intended lag/);
  assert.equal(note(490, false), "10 entries behind the leader.");
  assert.equal(note(99, true), "401 entries behind the leader.");
  assert.match(note(98, true), /needs a snapshot/);
});
