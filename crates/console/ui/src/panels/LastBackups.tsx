import type { JSX } from "preact";
import { api } from "../api/routes";
import { LastResult, NoBackups } from "../components/backup";
import { Panel } from "../components/Panel";
import { ago } from "../core/format";
import { usePoll } from "../hooks/poll";

const CHAINS_MAX = 3;

/** The failed chains, and then those that reported last. */
export function LastBackups(): JSX.Element {
  return (
    <Panel
      title="Backups"
      source={usePoll(api.backups())}
      actions={
        <a href="#/backups" aria-label="All backups">
          All
        </a>
      }
    >
      {({ chains, supported, meta }) =>
        chains.length === 0 ? (
          <NoBackups supported={supported} />
        ) : (
          <ul class="cards">
            {chains.slice(0, CHAINS_MAX).map((chain, index) => (
              <li key={index} class="card">
                <code>{chain.location}</code>
                <p class="row">
                  <LastResult chain={chain} />
                  {chain.newest ? `Newest backup ${ago(chain.newest.time_ms, meta.time_ms)}` : "No backup yet"}
                </p>
              </li>
            ))}
          </ul>
        )
      }
    </Panel>
  );
}
