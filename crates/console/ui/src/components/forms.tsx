import type { ComponentChildren, JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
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
      <Search name={`${name}, as text or 0x hex`} value={text ?? ""} onSearch={(next) => onSearch(next, space)} />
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
  children,
}: {
  previous?: () => void;
  next?: () => void;
  children: ComponentChildren;
}): JSX.Element {
  return (
    <nav class="row end" aria-label="Paging">
      <span class="muted">{children}</span>
      <button aria-disabled={!previous} onClick={previous}>
        Previous
      </button>
      <button aria-disabled={!next} onClick={next}>
        Next
      </button>
    </nav>
  );
}
