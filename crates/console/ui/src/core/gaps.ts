import type { Meta } from "../api/types";

/** What a panel says in place of "there is nothing", unless every source of its data has answered. */
export function whyIncomplete(meta: Meta | undefined, hasFailed: boolean): string | undefined {
  if (hasFailed) return "Unknown, because the last request failed.";
  const silent = meta?.missing.map((node) => `store ${node.store}`) ?? [];
  if (meta?.placement_error) silent.unshift("the placement leader");
  return silent.length > 0 ? `Unknown, because there is no data from ${silent.join(", ")}.` : undefined;
}
