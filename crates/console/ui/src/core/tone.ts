/** The meaning of a colour. Each tone is also a CSS class. */
export type Tone = "neutral" | "accent" | "good" | "warn" | "bad";

const STATES: [Tone, string[]][] = [
  ["good", ["healthy", "up", "ok", "holding", "committed", "succeeded", "peer_up"]],
  [
    "warn",
    [
      "degraded",
      "draining",
      "decommissioning",
      "under_replicated",
      "lagging",
      "waiting",
      "candidate",
      "truncation",
      "slow_request",
    ],
  ],
  ["bad", ["unavailable", "down", "unreachable", "leaderless", "expired", "failed", "peer_down"]],
  ["accent", ["leader", "election", "running", "committing", "security", "snapshot"]],
];

/** The tone of a state, role or event kind of the API. */
export function toneOf(state: string): Tone {
  return STATES.find(([, states]) => states.includes(state))?.[0] ?? "neutral";
}
