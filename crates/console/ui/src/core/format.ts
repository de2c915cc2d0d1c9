// Turns numbers and users' text into what a page displays.

/** Stands for a value that is not known. */
export const NONE = "–";

type Maybe<T> = T | null | undefined;

const INVISIBLE = /[\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}]/gu;
const escaped = (char: string): string => `\\u{${(char.codePointAt(0) ?? 0).toString(16)}}`;

/** Escapes control, direction and other invisible characters, which could hide or reorder the text around them. */
export function visible(text: string): string {
  return text.replace(INVISIBLE, escaped);
}

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });
const round = (value: number): number => (value >= 100 ? Math.round(value) : Number(value.toPrecision(3)));

export function count(value: Maybe<number | bigint>): string {
  return value == null ? NONE : whole.format(value);
}

export function compact(value: Maybe<number>): string {
  return value == null ? NONE : short.format(value);
}

export function plural(value: number, one: string, many = `${one}s`): string {
  return `${count(value)} ${value === 1 ? one : many}`;
}

export function bytes(value: Maybe<number>): string {
  if (value == null) return NONE;
  for (const unit of ["B", "KiB", "MiB", "GiB"]) {
    if (value < 1024) return `${round(value)} ${unit}`;
    value /= 1024;
  }
  return `${round(value)} TiB`;
}

export function duration(ms: Maybe<number>): string {
  if (ms == null) return NONE;
  if (ms < 1000) return `${round(ms)} ms`;
  if (ms < 10_000) return `${Number((ms / 1000).toFixed(1))} s`;
  if (ms < 120_000) return `${Math.floor(ms / 1000)} s`;
  if (ms < 7_200_000) return `${Math.floor(ms / 60_000)} min`;
  if (ms < 172_800_000) return `${Math.floor(ms / 3_600_000)} h`;
  return `${count(Math.floor(ms / 86_400_000))} days`;
}

export function ago(unixMs: number, now: number): string {
  const seconds = Math.floor((now - unixMs) / 1000);
  return seconds < 1 ? "just now" : `${duration(seconds * 1000)} ago`;
}

/** The local time of day, as `HH:MM:SS`. */
export function clock(unixMs: number): string {
  return new Date(unixMs).toTimeString().slice(0, 8);
}

/** Turns an identifier such as `under_replicated` into a label. */
export function label(name: string): string {
  return capitalized(name.replace(/[_-]/g, " "));
}

/** Capitalises the first word, unless it is a name such as `split_size`. */
export function capitalized(text: string): string {
  return text.replace(/^[a-z](?=[a-z]*([ ,:]|$))/, (letter) => letter.toUpperCase());
}

/** The field with the start of the next page of keys. It goes back to the server, and is never displayed. */
const CURSOR = "next";

/** Applies `visible` to every displayed string of parsed JSON. It reuses the objects. */
export function visibleJson(value: unknown): unknown {
  if (typeof value === "string") return visible(value);
  if (Array.isArray(value)) return value.map(visibleJson);
  if (typeof value === "object" && value !== null) {
    const fields = value as Record<string, unknown>;
    for (const name of Object.keys(fields)) {
      if (name !== CURSOR) fields[name] = visibleJson(fields[name]);
    }
  }
  return value;
}
