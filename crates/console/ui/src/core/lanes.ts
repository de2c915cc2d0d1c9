import type { RangeLog } from "../api/types";

/** Keeps the last known log of a silent node. The server has none if another node served the previous request. */
export function keepSilentLanes(old: RangeLog | undefined, fresh: RangeLog): RangeLog {
  if (!old) return fresh;
  const elapsed = Math.max(0, fresh.meta.time_ms - old.meta.time_ms);
  const lanes = fresh.lanes.map((lane) => {
    const known = old.lanes.find(({ store }) => store === lane.store);
    if (!lane.missing || !known?.replica) return lane;
    const age_ms = (known.age_ms ?? 0) + elapsed;
    return lane.replica && (lane.age_ms ?? 0) <= age_ms ? lane : { ...lane, replica: known.replica, age_ms };
  });
  return { ...fresh, lanes };
}
