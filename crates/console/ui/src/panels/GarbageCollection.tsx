import type { JSX } from "preact";
import type { Gc, Meta } from "../api/types";
import { Badge, Empty, Facts } from "../components/basics";
import { RangeLink } from "../components/links";
import { Panel } from "../components/Panel";
import { Table } from "../components/Table";
import { duration, label } from "../core/format";
import type { Polled } from "../hooks/poll";

export function GarbageCollection({ source }: { source: Polled<{ meta: Meta; gc: Gc | null }> }): JSX.Element {
  return (
    <Panel title="Garbage collection" source={source}>
      {({ gc, meta }) =>
        !gc ? (
          <Empty>This needs a placement leader and the right to monitor.</Empty>
        ) : (
          <>
            <Facts
              items={{
                "Safe point":
                  gc.safe_point === "0" ? "Not set yet" : `${duration(meta.time_ms - gc.safe_point_ms)} ago`,
                "Versions are kept for": gc.life_time_ms === 0 ? "No limit" : duration(gc.life_time_ms),
                "Ranges resolving locks":
                  gc.unresolved_ranges.length === 0 ? (
                    "None"
                  ) : (
                    <span class="row">
                      {gc.unresolved_ranges.map((id) => (
                        <RangeLink key={id} id={id} />
                      ))}
                    </span>
                  ),
              }}
            />
            <Table
              name="Holds"
              rows={gc.holds}
              empty="No feed, backup or service holds old versions."
              columns={[
                ["Hold", (hold) => <code>{hold.name}</code>, "prose"],
                ["Kind", (hold) => label(hold.kind)],
                ["Effect", (hold) => (hold.blocking ? <Badge tone="warn">Holds collection back</Badge> : "None yet")],
                ["Age", (hold) => duration(Math.max(0, meta.time_ms - hold.time_ms)), "number"],
                ["Expires in", (hold) => duration(hold.expires_in_ms), "number"],
              ]}
            />
          </>
        )
      }
    </Panel>
  );
}
