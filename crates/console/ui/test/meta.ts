import type { Meta } from "../src/api/types";

export const meta: Meta = { time_ms: 0, age_ms: 0, stale: false, missing: [], placement_error: null };
