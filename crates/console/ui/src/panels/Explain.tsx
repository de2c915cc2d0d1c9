import type { JSX } from "preact";
import { api } from "../api/routes";
import type { Decision } from "../api/types";
import { Badge, Empty, Prose, Time } from "../components/basics";
import { NodeLink } from "../components/links";
import { Panel } from "../components/Panel";
import { label } from "../core/format";
import { usePoll } from "../hooks/poll";

function DecisionItem({ decision }: { decision: Decision }): JSX.Element {
  return (
    <li>
      <p class="row">
        <Time at={decision.time_ms} />
        <Badge>{label(decision.scheduler)}</Badge>
      </p>
      <p>
        <Prose text={decision.summary} />
      </p>
      <ul class="candidates" aria-label="Candidates">
        {decision.candidates.map(({ store, rejected_because }) => (
          <li key={store}>
            <NodeLink id={store} /> {rejected_because && <span class="muted">rejected: {rejected_because}</span>}{" "}
            {store === decision.chosen && <Badge tone="good">Chosen</Badge>}
          </li>
        ))}
      </ul>
    </li>
  );
}

/** The placement driver's recent decisions about a range or a store. */
export function Explain(subject: { range: string } | { store: string }): JSX.Element {
  return (
    <Panel title={"range" in subject ? "Explain range" : "Explain store"} source={usePoll(api.explain(subject))}>
      {({ decisions }) =>
        decisions.length === 0 ? (
          <Empty>No recent placement decisions.</Empty>
        ) : (
          <ol class="timeline decisions" tabIndex={0} aria-label="Decisions">
            {[...decisions]
              .sort((a, b) => b.time_ms - a.time_ms)
              .map((decision, index) => (
                <DecisionItem key={index} decision={decision} />
              ))}
          </ol>
        )
      }
    </Panel>
  );
}
