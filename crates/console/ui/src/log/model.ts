// Interprets the replicas' reports: what has diverged, why a replica lags, and where its entries go on the axis.
import type { Lane, LogEntry, RangeLog, ReplicaStatus } from "../api/types";
import { count, duration, plural } from "../core/format";
import type { Tone } from "../core/tone";

const TERMS_MAX = 32;
const SLOTS_MAX = 64;
const SLOT_WIDTH_MIN = 14;
/** A replica with fewer entries than this on the shared axis gets an axis of its own. */
const SHARED_MIN = 3;
const SNAPSHOT_NOTE_MS = 30_000;

/** For each term, the lowest index at which a committed entry of it was seen. */
export type TermStarts = ReadonlyMap<number, number>;

/** Remembers where terms start, so that a stale tail is still recognised once the leader's entries have moved on. */
export function learnTerms(known: TermStarts, lanes: Lane[]): TermStarts {
  const starts = new Map(known);
  for (const { replica } of lanes) {
    if (!replica) continue;
    for (const { index, term } of replica.entries) {
      if (index <= replica.committed_index && index < (starts.get(term) ?? Infinity)) starts.set(term, index);
    }
  }
  return new Map([...starts].sort(([a], [b]) => b - a).slice(0, TERMS_MAX));
}

export function leaderOf(log: RangeLog): ReplicaStatus | undefined {
  return log.lanes.find((lane) => lane.store === log.leader_store)?.replica ?? undefined;
}

/** The index from which a replica's entries conflict with the leader's log or the committed log; else infinity. */
export function divergedFrom(replica: ReplicaStatus, leader: ReplicaStatus | undefined, starts: TermStarts): number {
  const current = leader && leader.term >= replica.term ? leader.entries : [];
  // Terms never decrease along a log, so a higher term at or before an index rules out the entry there.
  const conflicts = ({ index, term }: LogEntry) =>
    current.some((entry) => entry.index === index && entry.term !== term) ||
    [...starts].some(([later, start]) => later > term && start <= index);
  return replica.entries.find((entry) => entry.index > replica.committed_index && conflicts(entry))?.index ?? Infinity;
}

export interface Axis {
  first: number;
  slots: number;
  slotWidth: number;
}

/** The axis that ends at the newest entry of any replica. */
export function sharedAxis(lanes: Lane[], width: number): Axis {
  const slots = Math.max(8, Math.min(SLOTS_MAX, Math.floor(width / SLOT_WIDTH_MIN)));
  const last = Math.max(0, ...lanes.map((lane) => lane.replica?.last_index ?? 0));
  return { first: Math.max(0, last - slots + 1), slots, slotWidth: width / slots };
}

/** The shared axis, or a shorter one for a replica that is too far behind to appear on it. */
export function laneAxis(shared: Axis, lastIndex: number): Axis {
  if (shared.first === 0 || lastIndex >= shared.first + SHARED_MIN - 1) return shared;
  const slots = Math.min(lastIndex + 1, Math.floor(shared.slots * 0.4));
  return { ...shared, slots, first: lastIndex - slots + 1 };
}

/** Says why a lane looks as it does. */
export function laneNote(lane: Lane, log: RangeLog, diverged: number): [Tone, string] {
  const { replica } = lane;
  if (log.meta.missing.some((node) => node.store === lane.store && node.old_build))
    return ["neutral", "This node runs an older build, which cannot report its log."];
  if (!replica)
    return lane.missing
      ? ["bad", "The node does not answer."]
      : ["neutral", "The node has no replica of this range yet."];
  if (lane.missing) return ["bad", `The node does not answer. This was its log ${duration(lane.age_ms)} ago.`];
  if (diverged <= replica.last_index)
    return [
      "bad",
      `Diverged: ${plural(replica.last_index - diverged + 1, "entry", "entries")} from index ${count(diverged)} will be replaced.`,
    ];
  const leader = leaderOf(log);
  if (replica.role === "leader" && leader && leader.term > replica.term)
    return ["warn", `It has not heard of term ${leader.term} yet, and can commit nothing.`];
  if (replica.role === "candidate") return ["warn", "It is asking for votes."];
  if (replica.role === "uninitialised") return ["warn", "It is waiting for its first snapshot."];
  if (leader && replica.last_index + 1 < leader.first_index)
    return ["warn", "It needs a snapshot: the leader has compacted the entries that it lacks."];
  const snapshot = replica.last_snapshot;
  if (snapshot && log.meta.time_ms - snapshot.time_ms < SNAPSHOT_NOTE_MS)
    return ["accent", `Installed a snapshot at index ${count(snapshot.index)}.`];
  if (replica.quiesced) return ["neutral", "Idle: it needs no heartbeats until the next request."];
  if (!leader) return ["warn", "It is waiting for a leader."];
  if (leader === replica) return ["neutral", "It commits an entry once a majority has stored it."];
  const behind = leader.last_index - replica.last_index;
  const deferred = leader.followers.some((follower) => follower.store === lane.store && follower.deferred);
  if (deferred && behind <= SLOTS_MAX)
    return ["neutral", "Intended lag: the quorum does not need it, so it gets entries in batches."];
  if (behind > 0)
    return [behind > SLOTS_MAX ? "warn" : "neutral", `${plural(behind, "entry", "entries")} behind the leader.`];
  return [
    "neutral",
    replica.committed_index < leader.committed_index
      ? "Up to date. By design, the commit index follows later."
      : "Up to date.",
  ];
}

/** The text equivalent of a lane's cells. */
export function describeEntries(entries: LogEntry[]): string {
  const runs = new Map<number, [number, number]>();
  for (const { term, index } of entries) runs.set(term, [runs.get(term)?.[0] ?? index, index]);
  return [...runs].map(([term, [from, to]]) => `entries ${from} to ${to} of term ${term}`).join(", ") || "no entries";
}
