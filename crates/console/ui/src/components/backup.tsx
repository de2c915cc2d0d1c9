// Parts that describe backups.
import type { JSX } from "preact";
import type { BackupChain, Schemas } from "../api/types";
import { plural } from "../core/format";
import { Badge, Empty, Prose, State } from "./basics";

export function LastResult({ chain }: { chain: BackupChain }): JSX.Element {
  return (
    <span class="row">
      <State state={chain.failure ? "failed" : "succeeded"} />
      {chain.unusable > 0 && <Badge tone="warn">{plural(chain.unusable, "unusable backup")}</Badge>}
      {Boolean(chain.newest?.omissions) && <Badge tone="warn">Incomplete</Badge>}
    </span>
  );
}

export function NoBackups({ supported }: Pick<Schemas["Backups"], "supported">): JSX.Element {
  const text = supported
    ? "No backup of your keys has been reported. Take one with `cribwork backup create URL`"
    : "Backups are listed once all nodes are upgraded and `hold_features` is off.";
  return (
    <Empty>
      <Prose text={text} />
    </Empty>
  );
}
