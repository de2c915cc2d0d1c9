import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Demo } from "../api/types";
import { Badge, FailureNotice, Notice } from "../components/basics";
import { Panel } from "../components/Panel";
import { compact, count, duration, plural } from "../core/format";
import { useAction } from "../hooks/action";
import { PAGE_POLL_MS, usePoll, type Polled } from "../hooks/poll";
import { useSession } from "../hooks/session";
import { FaultBadges, FaultButtons } from "./Faults";

/** An audit runs every second, so one this old means that the bank cannot be read. */
const AUDIT_OVERDUE_MS = 5000;

const LESSONS = [
  ["Force an election", "Stop the leader. A follower takes over, and its entries take the colour of a new term."],
  ["Repair a diverged log", "Isolate the leader for 3 s, then heal it. Its uncommitted entries are replaced."],
  ["Install a snapshot", "Stop a follower for 20 s, then restart it. The log has moved on, so it gets a snapshot."],
];

/** The state of the demo, or nothing on any other cluster. */
export function useDemo(): Polled<Demo> | undefined {
  const { demo } = useSession();
  const polled = usePoll(api.demo(), PAGE_POLL_MS, demo);
  return demo ? polled : undefined;
}

function Verdict({ bank }: Pick<Demo, "bank">): JSX.Element {
  if (bank.violations > 0) return <Badge tone="bad">{plural(bank.violations, "violation")}</Badge>;
  if (bank.audit_age_ms === null) return <Badge>Not audited yet</Badge>;
  if (bank.audit_age_ms > AUDIT_OVERDUE_MS) return <Badge tone="warn">{duration(bank.audit_age_ms)} ago</Badge>;
  return <Badge tone="good">Correct</Badge>;
}

/** The bank's total and what to try. `range` is the range whose log is on the page, with its own fault buttons. */
export function Bank({ demo, range }: { demo: Polled<Demo>; range?: string }): JSX.Element {
  const heal = useAction();
  const watch = demo.data?.watch_range;
  const actions = (
    <>
      <button class="small" aria-disabled={heal.busy} onClick={() => heal.run(() => api.fault("heal"))}>
        Heal all
      </button>
      {watch && watch !== range && (
        <a class="button primary" href={`#/ranges/${watch}`}>
          Watch the bank's log
        </a>
      )}
    </>
  );
  return (
    <Panel title="Demo bank" source={demo} actions={actions}>
      {({ bank, nodes }) => (
        <>
          <div class="bank">
            <div>
              <p class="row">
                <b class="total" role="status" aria-label="Bank total">
                  {count(bank.total)}
                </b>
                <Verdict bank={bank} />
              </p>
              <p class="muted">
                {plural(bank.accounts, "account")} must total {count(bank.expected_total)}
              </p>
              <p class="muted">
                {plural(bank.transfers, "transfer")} · {compact(bank.transfers_per_second)}/s ·{" "}
                {plural(bank.errors, "error")}
              </p>
            </div>
            <ol aria-label="Things to try">
              {LESSONS.map(([title, text]) => (
                <li key={title}>
                  <h3>{title}</h3>
                  <p class="muted">{text}</p>
                </li>
              ))}
            </ol>
          </div>
          {range === undefined && (
            <ul class="cards">
              {nodes.map((node) => (
                <li key={node.store} class="card">
                  <div class="row">
                    <h3>Store {node.store}</h3>
                    <FaultBadges node={node} />
                  </div>
                  <FaultButtons node={node} />
                </li>
              ))}
            </ul>
          )}
          {nodes.every((node) => node.actions.length === 0 && node.state === "running") && (
            <Notice tone="accent">The fault buttons work once the timed run in the terminal has finished.</Notice>
          )}
          {bank.last_violation && <Notice tone="bad">{bank.last_violation}</Notice>}
          <FailureNotice failure={heal.failure} />
        </>
      )}
    </Panel>
  );
}
