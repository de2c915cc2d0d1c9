// The routes of the JSON API. A read describes a source to poll; a change is sent at once.
import { keepSilentLanes } from "../core/lanes";
import { withQuery, type Query } from "../core/route";
import { appendSeries } from "../core/series";
import { change, get, post, type Source } from "./client";
import type { paths } from "../../generated/schema";
import type { Fault, HeatMap, RangeLog, Schemas, Series, Session } from "./types";

type Reads = {
  [P in keyof paths as P extends `/api/v1/${infer Name}` ? Name : never]: paths[P] extends {
    get: { responses: { 200: { content: { "application/json": infer Body } } } };
  }
    ? Body
    : never;
};

function read<P extends keyof Reads>(path: P, query: Query = {}, id = ""): Source<Reads[P]> {
  return { url: withQuery(path.replace(/\{\w+\}/, encodeURIComponent(id)), query) };
}

/** The newest points are fetched again, since some nodes may not have reported them yet. */
const SERIES_OVERLAP = 3;

function series(window: "hour" | "day", subject: Query): Source<Series> {
  const since = (since_ms?: number) => read("series", { window, ...subject, since_ms });
  return {
    ...since(),
    update: async (old) => {
      const fresh = await get(since(old?.times_ms.at(-1 - SERIES_OVERLAP)));
      return old ? appendSeries(old, fresh) : fresh;
    },
  };
}

/** Bucket bounds differ between responses, so the whole period is fetched, but only when it has a new column. */
function heatMap(periodMs: number): Source<HeatMap> {
  const since = (since_ms?: number) => read("heatmap", { since_ms });
  const update = async (old?: HeatMap) => {
    if (!old) return get(since());
    const { meta, columns } = await get(since(old.columns.at(-1)?.time_ms));
    return columns.length === 0 ? { ...old, meta } : get(since(meta.time_ms - periodMs));
  };
  return { ...since(), update };
}

function log(range: string): Source<RangeLog> {
  const source = read("ranges/{id}/log", {}, range);
  return { ...source, update: async (old) => keepSilentLanes(old, await get(source)) };
}

export const api = {
  session: () => read("session"),
  status: () => read("status"),
  nodes: () => read("nodes"),
  ranges: (query: Query) => read("ranges", query),
  range: (id: string) => read("ranges/{id}", {}, id),
  log,
  explain: (query: Query) => read("explain", query),
  series,
  heatMap,
  load: () => read("load"),
  rangeMap: (offset: number, limit: number) => read("ranges", { form: "compact", offset, limit }),
  events: (query: Query) => read("events", query),
  transactions: () => read("txns"),
  transaction: (ts: string, key: string) => read("txns/{ts}", { key }, ts),
  feeds: () => read("feeds"),
  keys: (query: Query) => read("keys", query),
  value: (query: Query) => read("keys/value", query),
  backups: () => read("backups"),
  namespaces: () => read("namespaces"),
  config: (store?: string) => read("config", { store }),
  users: () => read("users"),
  demo: () => read("demo"),

  login: (body: Schemas["LoginRequest"]) => post("login", body) as Promise<Session>,
  logout: () => post("logout", {}) as Promise<Session>,
  drain: (store: string, undo: boolean) => change(`nodes/${store}/drain`, { undo }),
  transferLeader: (range: string, store: string) => change(`ranges/${range}/transfer-leader`, { store }),
  setSetting: (key: string, value: string) => change("config", { key, value }),
  fault: (action: Fault, store?: string) => change("demo/faults", { action, store }),
};
