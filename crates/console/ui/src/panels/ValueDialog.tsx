import type { JSX } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { api } from "../api/routes";
import { Choice } from "../components/basics";
import { Pager } from "../components/forms";
import { Panel } from "../components/Panel";
import { count } from "../core/format";
import { hexDump, indentedJson } from "../core/value";
import { ONCE, usePoll } from "../hooks/poll";

/** The current value of one key. A long one has several parts. */
export function ValueDialog({
  keyHex,
  space,
  onClose,
}: {
  keyHex: string;
  space?: string;
  onClose: () => void;
}): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const [offsets, setOffsets] = useState<number[]>([]);
  const [chosen, setChosen] = useState<string>();
  const source = usePoll(api.value({ space, key: `0x${keyHex}`, offset: offsets.at(-1) }), ONCE);
  const { data } = source;
  const json = useMemo(
    () => (data?.offset === 0 && data.next === null ? indentedJson(data.value_hex) : undefined),
    [data],
  );
  const forms: Record<string, string> = { ...(json && { json: "JSON" }), text: "Text", hex: "Hex" };
  const form = chosen ?? (json ? "json" : "text");
  const actions = (
    <>
      <Choice name="Form of the value" options={forms} value={form} onChange={setChosen} />
      <button onClick={() => dialog.current?.close()}>Close</button>
    </>
  );
  return (
    <dialog ref={dialog} class="value" aria-label="Value" onClose={onClose}>
      <Panel title="Value" source={source} actions={actions}>
        {({ key, key_tuple, lines, value_hex, value_bytes, offset, next }) => (
          <>
            <code>{key_tuple ?? key}</code>
            <pre tabIndex={0}>
              <code>{form === "hex" ? hexDump(value_hex, offset) : (form === "json" && json) || lines.join("\n")}</code>
            </pre>
            {(offset > 0 || next !== null) && (
              <Pager
                name="Parts of the value"
                previous={offset > 0 ? () => setOffsets(offsets.slice(0, -1)) : undefined}
                next={next ? () => setOffsets([...offsets, next]) : undefined}
              >
                Bytes {count(offset + 1)} to {count(next ?? value_bytes)} of {count(value_bytes)}
              </Pager>
            )}
          </>
        )}
      </Panel>
    </dialog>
  );
}
