import type { JSX } from "preact";
import { api } from "../api/routes";
import { Empty, State, Time } from "../components/basics";
import { RangeLink } from "../components/links";
import { Panel } from "../components/Panel";
import { capitalized, count } from "../core/format";
import { withQuery } from "../core/route";
import { usePoll } from "../hooks/poll";

const EVENTS_MAX = 20;

export function RecentEvents(subject: { range: string } | { store: string }): JSX.Element {
  return (
    <Panel
      title="Events"
      source={usePoll(api.events({ ...subject, grouped: String("store" in subject), limit: EVENTS_MAX }))}
      actions={
        <a href={withQuery("#/events", subject)} aria-label="All events">
          All
        </a>
      }
    >
      {({ events }) =>
        events.length === 0 ? (
          <Empty>No recent events.</Empty>
        ) : (
          <ol class="timeline" tabIndex={0} aria-label="Recent events">
            {events.map((event, index) => (
              <li key={index}>
                <p class="row">
                  <Time at={event.time_ms} />
                  <State state={event.kind} />
                  <span class="muted">
                    {"range" in subject ? `Store ${event.store}` : event.range && <RangeLink id={event.range} />}
                  </span>
                </p>
                <p>
                  {capitalized(event.text)}
                  {event.group && event.group.count > 1 && (
                    <span class="muted">, and {count(event.group.count - 1)} more</span>
                  )}
                </p>
              </li>
            ))}
          </ol>
        )
      }
    </Panel>
  );
}
