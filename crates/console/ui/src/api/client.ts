// HTTP calls. Every string of a response is escaped here, so no page can display a control character.
import { visibleJson } from "../core/format";

const READ_TIMEOUT_MS = 10_000;
/** Longer than the server's limit, so that the user sees the server's error. */
const CHANGE_TIMEOUT_MS = 65_000;

export interface Source<T> {
  /** A path below `/api/v1/`. */
  url: string;
  /** Replaces the plain request for `url`, in order to join pages or to fetch only what is new. */
  update?: (previous: T | undefined) => Promise<T>;
}

export class Failure extends Error {
  constructor(
    message: string,
    readonly hint: string,
    readonly code = "",
  ) {
    super(message);
  }
}

export function asFailure(error: unknown): Failure {
  return error instanceof Failure
    ? error
    : new Failure(
        "The node that serves this console does not answer.",
        "Check that it is running, or open the console of another node.",
      );
}

type Signal = "changed" | "login-required";

const signals = new EventTarget();
const emit = (signal: Signal) => signals.dispatchEvent(new Event(signal));

/** Returns the function that unsubscribes. */
export function subscribe(signal: Signal, listener: () => void): () => void {
  signals.addEventListener(signal, listener);
  return () => signals.removeEventListener(signal, listener);
}

async function request(url: string, init: RequestInit): Promise<unknown> {
  const response = await fetch(`/api/v1/${url}`, init);
  if (response.ok) return visibleJson(await response.json());
  // A proxy's error page is not JSON.
  const error = visibleJson(await response.json().catch(() => null)) as Partial<Failure> | null;
  if (error?.code === "CW-CONSOLE-LOGIN-REQUIRED") emit("login-required");
  throw new Failure(
    error?.message ?? `The request failed with HTTP status ${response.status}.`,
    error?.hint ?? "",
    error?.code,
  );
}

export function get<T>({ url }: Source<T>): Promise<T> {
  return request(url, { signal: AbortSignal.timeout(READ_TIMEOUT_MS) }) as Promise<T>;
}

export function post(url: string, body: object): Promise<unknown> {
  return request(url, {
    method: "POST",
    headers: { "Content-Type": "application/json", "X-Cribwork-Console": "1" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(CHANGE_TIMEOUT_MS),
  });
}

/** Posts a change to the cluster, then has every panel reload. */
export async function change(url: string, body: object): Promise<void> {
  await post(url, body);
  reloadPanels();
}

export function reloadPanels(): void {
  emit("changed");
}
