import type { ComponentChildren, JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { count } from "../core/format";
import { useAction } from "../hooks/action";
import { Choice, FailureNotice } from "./basics";

/** Reads a field of the submitted form by name. */
type Fields = (name: string) => string;

export function submitted(
  handle: (field: Fields) => void,
): (event: Event & { currentTarget: HTMLFormElement }) => void {
  return (event) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    handle((name) => {
      const value = form.get(name);
      return typeof value === "string" ? value : "";
    });
  };
}

export function Search({
  name,
  value,
  onSearch,
}: {
  name: string;
  value: string;
  onSearch: (text: string) => void;
}): JSX.Element {
  const [draft, setDraft] = useState(value);
  useLayoutEffect(() => setDraft(value), [value]);
  return (
    <form class="row search" role="search" onSubmit={submitted((field) => onSearch(field("text")))}>
      <input
        type="search"
        name="text"
        aria-label={name}
        placeholder={name}
        value={draft}
        onInput={(event) => setDraft(event.currentTarget.value)}
        spellcheck={false}
        autocomplete="off"
      />
      <button>Search</button>
    </form>
  );
}

interface Change {
  verb: string;
  title: string;
  apply: (field: Fields) => Promise<unknown>;
  children: ComponentChildren;
}

function ChangeDialog({ verb, title, apply, children, onClose }: Change & { onClose: () => void }): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const action = useAction();
  const close = () => dialog.current?.close();
  useLayoutEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} aria-label={title} onClose={onClose}>
      <form class="stack" onSubmit={submitted((field) => action.run(() => apply(field).then(close)))}>
        <h2>{title}</h2>
        {children}
        <FailureNotice failure={action.failure} />
        <div class="row end">
          <button type="button" onClick={close}>
            Cancel
          </button>
          <button class="primary" aria-disabled={action.busy}>
            {verb}
          </button>
        </div>
      </form>
    </dialog>
  );
}

/** A button that changes the cluster after a confirmation. Its children are the dialog's text and fields. */
export function ChangeButton(props: Change): JSX.Element {
  // The dialog keeps the change that it opened with, so a poll cannot alter what the user confirms.
  const [change, setChange] = useState<Change>();
  return (
    <>
      <button class="small" aria-label={props.title} aria-haspopup="dialog" onClick={() => setChange(props)}>
        {props.verb}
      </button>
      {change && <ChangeDialog {...change} onClose={() => setChange(undefined)} />}
    </>
  );
}

/** Searches one of the two keyspaces. */
export function KeySearch({
  name,
  text,
  space = "txn",
  onSearch,
}: {
  name: string;
  text: string | undefined;
  space: string | undefined;
  onSearch: (text: string | undefined, space: string) => void;
}): JSX.Element {
  return (
    <>
      <Search
        name={`${name}, as text, tuple or 0x hex`}
        value={text ?? ""}
        onSearch={(next) => onSearch(next, space)}
      />
      <Choice
        name="Keyspace"
        options={{ txn: "Transactional", raw: "Raw" }}
        value={space}
        onChange={(next) => onSearch(text, next)}
      />
    </>
  );
}

export function Pager({
  previous,
  next,
  ends,
  name = "Paging",
  children,
}: {
  previous?: () => void;
  next?: () => void;
  /** Goes to the first or the last page, in a list whose length is known. */
  ends?: { first: () => void; last: () => void };
  name?: string;
  children: ComponentChildren;
}): JSX.Element {
  return (
    <nav class="row end" aria-label={name}>
      <span class="muted">{children}</span>
      {ends && (
        <button aria-disabled={!previous} onClick={previous && ends.first}>
          First
        </button>
      )}
      <button aria-disabled={!previous} onClick={previous}>
        Previous
      </button>
      <button aria-disabled={!next} onClick={next}>
        Next
      </button>
      {ends && (
        <button aria-disabled={!next} onClick={next && ends.last}>
          Last
        </button>
      )}
    </nav>
  );
}

/** Pages through a list of `total` items, of which `shown` follow `offset`. */
export function OffsetPager(props: {
  name?: string;
  offset: number;
  size: number;
  shown: number;
  total: number;
  go: (offset: number) => void;
}): JSX.Element {
  const { name, offset, size, shown, total, go } = props;
  const last = Math.max(0, Math.ceil(total / size) - 1) * size;
  return (
    <Pager
      name={name}
      previous={offset > 0 ? () => go(Math.max(0, offset - size)) : undefined}
      next={offset + shown < total ? () => go(offset + shown) : undefined}
      ends={{ first: () => go(0), last: () => go(last) }}
    >
      {shown > 0 && `${count(offset + 1)} to ${count(offset + shown)} of ${count(total)}`}
    </Pager>
  );
}
