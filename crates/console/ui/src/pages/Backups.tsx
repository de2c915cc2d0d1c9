import type { JSX } from "preact";
import { api } from "../api/routes";
import type { BackupChain, Schemas } from "../api/types";
import { LastResult, NoBackups } from "../components/backup";
import { Facts, KeySpan, Notice, PageHead, Prose } from "../components/basics";
import { Panel } from "../components/Panel";
import { ago, bytes, plural } from "../core/format";
import { usePoll } from "../hooks/poll";
import { Cursors } from "../panels/Cursors";

const WINDOWS_LISTED_MAX = 5;
const SPANS_LISTED_MAX = 3;
/** The least width of a window, in percent, so that a single instant shows. */
const MARK_WIDTH = 0.5;

/** A time in the form that `restore --to` takes. */
function Instant({ ms, ts }: { ms: number; ts: string }): JSX.Element {
  return (
    <code class="command" title={`Timestamp ${ts}`}>
      {new Date(ms).toISOString()}
    </code>
  );
}

function Windows({ windows, now }: { windows: Schemas["RestorableWindow"][]; now: number }): JSX.Element {
  const start = windows[0]?.first_ms;
  if (start === undefined) return <p>No time can be restored.</p>;
  const percent = (ms: number) => ((100 - MARK_WIDTH) * ms) / Math.max(1, now - start);
  const unlisted = windows.length - WINDOWS_LISTED_MAX;
  return (
    <>
      <div aria-hidden="true">
        <svg class="coverage">
          {windows.map(({ first_ts, first_ms, last_ms }) => (
            <rect
              key={first_ts}
              x={`${percent(first_ms - start)}%`}
              width={`${MARK_WIDTH + percent(last_ms - first_ms)}%`}
              height="100%"
            />
          ))}
        </svg>
        <small class="row spread muted">
          <span>{ago(start, now)}</span>
          <span>now</span>
        </small>
      </div>
      <ul class="stack" aria-label="Restorable times">
        {windows
          .slice(-WINDOWS_LISTED_MAX)
          .reverse()
          .map(({ first_ts, first_ms, last_ts, last_ms }) => (
            <li key={first_ts}>
              {first_ts === last_ts ? (
                "Restorable at "
              ) : (
                <>
                  Restorable from <Instant ms={first_ms} ts={first_ts} /> to{" "}
                </>
              )}
              <Instant ms={last_ms} ts={last_ts} />
            </li>
          ))}
        {unlisted > 0 && (
          <li class="muted">
            <Prose text={`And ${plural(unlisted, "earlier window")}; \`cribwork backup list\` prints all.`} />
          </li>
        )}
      </ul>
    </>
  );
}

function Spans({ spans }: Pick<BackupChain, "spans">): JSX.Element {
  if (spans.length > SPANS_LISTED_MAX) return <>{plural(spans.length, "span")}</>;
  return (
    <>
      {spans.map((span) => (
        <p key={span.start_hex}>{span.start || span.end ? <KeySpan {...span} /> : "All"}</p>
      ))}
    </>
  );
}

function Chain({ chain, now }: { chain: BackupChain; now: number }): JSX.Element {
  const { location, spans, newest, failure, windows, unusable } = chain;
  return (
    <li class="card chain" aria-label={location}>
      <div class="row spread">
        <h3>
          <code>{location}</code>
        </h3>
        <LastResult chain={chain} />
      </div>
      {failure && (
        <div class="notice bad">
          <strong>The last attempt failed {ago(failure.time_ms, now)}:</strong> {failure.message}{" "}
          <code class="muted">{failure.code}</code>
          <p>
            <Prose text={failure.hint} />
          </p>
        </div>
      )}
      {unusable + (newest?.omissions ?? 0) > 0 && (
        <Notice tone="warn">
          <Prose text="Run `cribwork backup verify` to see what is damaged or left out." />
        </Notice>
      )}
      {newest && (
        <>
          <Facts
            items={{
              "Newest backup": ago(newest.time_ms, now),
              Number: newest.number,
              Kind: newest.full ? "Full" : "Increment",
              Size: bytes(newest.stored_bytes),
              Encrypted: newest.encrypted ? "Yes" : "No",
              Keys: <Spans spans={spans} />,
            }}
          />
          {windows ? (
            <Windows windows={windows} now={now} />
          ) : (
            <p class="muted">
              <Prose text="The restorable times were not reported; `cribwork backup list` prints them." />
            </p>
          )}
        </>
      )}
    </li>
  );
}

export function Backups(): JSX.Element {
  return (
    <>
      <PageHead
        title="Backups"
        about="What the backup commands have last reported. The nodes do not read the backups."
      />
      <Panel title="Locations" source={usePoll(api.backups())}>
        {({ chains, supported, meta }) =>
          chains.length === 0 ? (
            <NoBackups supported={supported} />
          ) : (
            <ul class="stack">
              {chains.map((chain, index) => (
                <Chain key={index} chain={chain} now={meta.time_ms} />
              ))}
            </ul>
          )
        }
      </Panel>
      <Cursors kind="backup" source={usePoll(api.feeds())} />
    </>
  );
}
