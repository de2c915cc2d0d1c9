import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { reloadPanels } from "../api/client";
import { api } from "../api/routes";
import { Choice, Notice, PageHead, Prose } from "../components/basics";
import { KeySearch, Pager } from "../components/forms";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { bytes } from "../core/format";
import { withQuery, type Route } from "../core/route";
import { ONCE, usePoll } from "../hooks/poll";
import { navigate } from "../hooks/route";
import { useSession } from "../hooks/session";
import { ValueDialog } from "../panels/ValueDialog";

const PAGE_SIZE = 50;

/** Reading keys wakes their ranges, so this panel does not poll. */
function Pairs({ prefix, space }: { prefix?: string; space?: string }): JSX.Element {
  const [starts, setStarts] = useState<string[]>([]);
  const [form, setForm] = useState("text");
  const [opened, setOpened] = useState<string>();
  const source = usePoll(api.keys({ space, prefix, start: starts.at(-1), limit: PAGE_SIZE }), ONCE);
  const next = source.data?.next;
  const actions = (
    <>
      <Choice name="Display" options={{ text: "Text", hex: "Hex" }} value={form} onChange={setForm} />
      <button onClick={reloadPanels}>Refresh</button>
    </>
  );
  return (
    <>
      <Panel title="Keys and values" source={source} actions={actions}>
        {({ pairs }) => (
          <Table
            name="Keys"
            rows={pairs}
            empty={next ? "No keys so far. The next page continues the scan." : "No key matches."}
            columns={[
              [
                "Key",
                (pair) => (
                  <button
                    class="link"
                    aria-label={`Open ${pair.key_tuple ?? pair.key}`}
                    aria-haspopup="dialog"
                    onClick={() => setOpened(pair.key_hex)}
                  >
                    <code>{form === "hex" ? pair.key_hex : (pair.key_tuple ?? pair.key)}</code>
                  </button>
                ),
                "prose",
              ],
              [
                "Value",
                (pair) => (
                  <>
                    <code>{form === "hex" ? pair.value_hex : pair.value}</code>
                    {pair.truncated && <span class="muted">…</span>}
                  </>
                ),
                "prose",
              ],
              ["Size", (pair) => bytes(pair.value_bytes), "number"],
              ["Range", (pair) => <a href={withQuery("#/ranges", { key: `0x${pair.key_hex}`, space })}>Find range</a>],
            ]}
          />
        )}
      </Panel>
      {opened && <ValueDialog keyHex={opened} space={space} onClose={() => setOpened(undefined)} />}
      <Pager
        previous={starts.length > 0 ? () => setStarts(starts.slice(0, -1)) : undefined}
        next={next ? () => setStarts([...starts, next]) : undefined}
      >
        Page {starts.length + 1}
      </Pager>
    </>
  );
}

export function Keys({ query }: Route): JSX.Element {
  const { prefix, space } = Object.fromEntries(query);
  const { may_browse_keys } = useSession();
  return (
    <>
      <PageHead
        title="Keys"
        about="A read-only view of the keys that you may read. Choose a key to open its whole value."
      />
      {may_browse_keys ? (
        <>
          <div class="row">
            <KeySearch
              name="Prefix"
              text={prefix}
              space={space}
              onSearch={(prefix, space) => navigate("keys", { prefix, space })}
            />
          </div>
          <Pairs key={query.toString()} prefix={prefix} space={space} />
        </>
      ) : (
        <Notice tone="accent">
          <Prose text="The key browser needs `auth` to be on, so that it can check your rights. Under `cribwork dev` it is also on for a browser on the same machine." />
        </Notice>
      )}
    </>
  );
}
