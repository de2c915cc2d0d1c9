import type { JSX } from "preact";
import { api } from "../api/routes";
import type { DemoNode, Fault } from "../api/types";
import { Badge, FailureNotice } from "../components/basics";
import { label } from "../core/format";
import { useAction } from "../hooks/action";

const BUTTONS: [Fault, string][] = [
  ["stop", "Stop"],
  ["restart", "Restart"],
  ["isolate", "Isolate"],
  ["slow", "Slow disk"],
  ["heal", "Heal"],
];

export function FaultBadges({ node }: { node: DemoNode }): JSX.Element {
  return (
    <>
      {node.state !== "running" && <Badge tone="bad">{label(node.state)}</Badge>}
      {node.isolated && <Badge tone="bad">Isolated</Badge>}
      {node.slow && <Badge tone="warn">Slow disk</Badge>}
    </>
  );
}

/** The buttons use `aria-disabled`, because a disabled button would lose the keyboard focus. */
export function FaultButtons({ node }: { node: DemoNode }): JSX.Element {
  const action = useAction();
  return (
    <div class="row faults" role="group" aria-label={`Faults of store ${node.store}`}>
      {BUTTONS.map(([fault, name]) => {
        const valid = node.actions.includes(fault) && !action.busy;
        const inject = () => action.run(() => api.fault(fault, node.store));
        return (
          <button
            key={fault}
            class="small"
            aria-label={`${name} store ${node.store}`}
            aria-disabled={!valid}
            onClick={valid ? inject : undefined}
          >
            {name}
          </button>
        );
      })}
      <FailureNotice failure={action.failure} />
    </div>
  );
}
