import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { asFailure, get, subscribe, type Failure, type Source } from "../api/client";
import { Poller, type Timers } from "../core/poller";

export const PAGE_POLL_MS = 1000;
export const LOG_POLL_MS = 200;
/** The interval of a request that is not repeated. */
export const ONCE = Infinity;

/** The last answer, which outlives later failures, and the failure of the latest request. */
export interface Polled<T> {
  data?: T;
  receivedAt?: number;
  failure?: Failure;
  /** Whether newer data is on its way. */
  live: boolean;
}

const timers: Timers = {
  now: () => performance.now(),
  after(ms, run) {
    const timer = setTimeout(run, ms);
    return () => clearTimeout(timer);
  },
};

/** Polls while the tab is visible, and returns the function that stops it. */
function whileVisible(poller: Poller): () => void {
  const update = () => poller.setActive(!document.hidden);
  document.addEventListener("visibilitychange", update);
  update();
  return () => {
    document.removeEventListener("visibilitychange", update);
    poller.setActive(false);
  };
}

export function usePoll<T>(
  { url, update }: Source<T>,
  intervalMs: number | ((data: T) => number) = PAGE_POLL_MS,
  enabled = true,
): Polled<T> {
  const [state, setState] = useState<Omit<Polled<T>, "live"> & { url: string }>({ url });
  const updater = useRef(update);
  updater.current = update;
  useLayoutEffect(() => {
    if (!enabled) return;
    // A request in flight is left to finish, because aborting it would close the connection.
    let current = true;
    let data: T | undefined;
    const load = async () => {
      try {
        data = await (updater.current?.(data) ?? get<T>({ url }));
        if (current) setState({ url, data, receivedAt: Date.now() });
        return true;
      } catch (error) {
        if (current) setState((old) => ({ ...(old.url === url ? old : { url }), failure: asFailure(error) }));
        // The node writes each refusal to its audit log, so a refused request is repeated only on the user's action.
        if (asFailure(error).code === "CW-AUTH-DENIED") poller.setActive(false);
        return false;
      }
    };
    const interval = () => (typeof intervalMs === "number" ? intervalMs : data ? intervalMs(data) : PAGE_POLL_MS);
    const poller = new Poller(load, interval, timers);
    const unsubscribe = subscribe("changed", () => poller.setActive(!document.hidden));
    const stop = whileVisible(poller);
    return () => {
      current = false;
      unsubscribe();
      stop();
    };
  }, [url, intervalMs, enabled]);
  return { ...(state.url === url ? state : {}), live: enabled && intervalMs !== ONCE };
}

/** The current time. The component renders again every second while the tab is visible. */
export function useNow(): number {
  const [, setTick] = useState(0);
  useLayoutEffect(() => {
    const tick = () => {
      setTick(Date.now());
      return Promise.resolve(true);
    };
    return whileVisible(new Poller(tick, () => 1000, timers));
  }, []);
  return Date.now();
}
