// Small stateless parts.
import { createContext, type ComponentChildren, type JSX } from "preact";
import { useContext } from "preact/hooks";
import type { Failure } from "../api/client";
import { capitalized, clock, label } from "../core/format";
import { toneOf, type Tone } from "../core/tone";

interface Parent {
  children?: ComponentChildren;
}

export function Brand(): JSX.Element {
  return (
    <p class="brand">
      <img src="/ui/icon.svg" alt="" width={28} height={28} />
      Cribwork
    </p>
  );
}

export function PageHead({
  title,
  about,
  children,
}: Parent & { title: string; about: ComponentChildren }): JSX.Element {
  return (
    <header class="row spread">
      <div>
        <h1>{title}</h1>
        <p class="muted">{about}</p>
      </div>
      {children}
    </header>
  );
}

export function Badge({ tone = "neutral", children }: Parent & { tone?: Tone }): JSX.Element {
  return <span class={`badge ${tone}`}>{children}</span>;
}

/** Why the data of the enclosing panel may be incomplete. */
export const Incomplete = createContext<string | undefined>(undefined);

/** States that there is nothing, unless the enclosing panel cannot know that. It then gives the reason instead. */
export function Empty({ children }: Parent): JSX.Element {
  return <p class="empty">{useContext(Incomplete) ?? children}</p>;
}

export function Notice({ tone, children }: Parent & { tone: Tone }): JSX.Element {
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "note"}>
      {children}
    </div>
  );
}

/** A message of the server, in which backticks enclose commands. */
export function Prose({ text }: { text: string }): JSX.Element {
  return (
    <>
      {capitalized(text)
        .split(/`([^`]+)`/)
        .map((part, index) =>
          index % 2 ? (
            <code key={index} class="command">
              {part}
            </code>
          ) : (
            part
          ),
        )}
    </>
  );
}

export function FailureNotice({
  failure,
  tone = "bad",
}: {
  failure: Pick<Failure, "code" | "message" | "hint"> | null | undefined;
  tone?: Tone;
}): JSX.Element | null {
  if (!failure) return null;
  return (
    <Notice tone={tone}>
      <strong>
        <Prose text={failure.message} />
      </strong>{" "}
      <code class="muted">{failure.code}</code>
      {failure.hint && (
        <p>
          <Prose text={failure.hint} />
        </p>
      )}
    </Notice>
  );
}

export function Facts({ items, large }: { items: Record<string, ComponentChildren>; large?: boolean }): JSX.Element {
  return (
    <dl class={large ? "facts large" : "facts"}>
      {Object.entries(items).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Choice<T extends string>(props: {
  name: string;
  options: Record<T, string>;
  value: string;
  onChange: (value: NoInfer<T>) => void;
}): JSX.Element {
  return (
    <div class="choice" role="group" aria-label={props.name}>
      {(Object.keys(props.options) as T[]).map((option) => (
        <button key={option} type="button" aria-pressed={option === props.value} onClick={() => props.onChange(option)}>
          {props.options[option]}
        </button>
      ))}
    </div>
  );
}

export function State({ state }: { state: string }): JSX.Element {
  return <Badge tone={toneOf(state)}>{state === "ok" ? "OK" : label(state)}</Badge>;
}

/** The time of day, with the date unless it is today. */
export function Time({ at }: { at: number }): JSX.Element {
  const date = new Date(at);
  const day = date.toDateString();
  return (
    <time class="muted" title={date.toString()}>
      {day !== new Date().toDateString() && day.slice(4, 11)}
      {clock(at)}
    </time>
  );
}

interface Bounds {
  start: string;
  end: string;
  start_tuple?: string | null;
  end_tuple?: string | null;
}

export function KeySpan(span: Bounds): JSX.Element {
  const start = span.start_tuple ?? span.start;
  const end = span.end_tuple ?? span.end;
  return (
    <>
      <code>{start || "-inf"}</code> <span class="muted">to</span> <code>{end || "+inf"}</code>
    </>
  );
}
