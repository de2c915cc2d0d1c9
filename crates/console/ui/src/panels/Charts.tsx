import type { JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import { api } from "../api/routes";
import type { Series } from "../api/types";
import { Choice, Empty } from "../components/basics";
import { Chart } from "../components/Chart";
import { Panel } from "../components/Panel";
import { bytes, compact, duration } from "../core/format";
import { plotted } from "../core/series";
import { usePoll } from "../hooks/poll";
import { useSession } from "../hooks/session";

/** `series` names one series to draw for each node, or labels several series of the whole cluster. */
interface Spec {
  title: string;
  format: (value: number) => string;
  series: string | Record<string, string>;
  /** Whether it measures the process, which the nodes of the demo share. */
  ofProcess?: boolean;
}

const LATENCY: Spec = {
  title: "Request latency",
  format: duration,
  series: { latency_p50_ms: "Median", latency_p99_ms: "99th percentile" },
};

export const TRAFFIC: Spec[] = [
  {
    title: "Requests per second",
    format: compact,
    series: { reads: "Reads", writes: "Writes", conflicts: "Conflicts" },
  },
  LATENCY,
];

export const ETCD_TRAFFIC: Spec[] = [
  { title: "Requests per second", format: compact, series: { reads: "Reads", writes: "Writes", failures: "Failures" } },
  LATENCY,
  { title: "Watchers", format: compact, series: "watchers" },
];

export const RESOURCES: Spec[] = [
  { title: "Log sync time", format: duration, series: "sync_ms" },
  { title: "Leaders", format: compact, series: "leaders" },
  { title: "CPU cores", format: compact, series: "cpu_cores", ofProcess: true },
  { title: "Memory", format: bytes, series: "memory_bytes", ofProcess: true },
  { title: "Commit requests per second", format: compact, series: "commits" },
  { title: "Size of files", format: bytes, series: "disk_used_bytes" },
  { title: "Free disk space", format: bytes, series: "disk_free_bytes" },
];

const PERIODS = { recent: "5 min", hour: "1 hour", day: "1 day" };
const PERIOD_MS = { recent: 300_000, hour: 3_600_000, day: 86_400_000 };

function Plots({ data, charts, periodMs }: { data: Series; charts: Spec[]; periodMs: number }): JSX.Element {
  const { demo } = useSession();
  const plots = useMemo(() => {
    const points = plotted(data, periodMs);
    const times = points.map(([time]) => time);
    const line = (name: string, values?: (number | null)[]) => ({
      name,
      values: points.map(([, at]) => values?.[at] ?? null),
    });
    return charts.map(({ series, title, format, ofProcess }) => ({
      title: demo && ofProcess ? `${title} of the whole demo process` : title,
      format,
      times,
      lines:
        typeof series === "string"
          ? data.nodes.map((node) => line(`Store ${node.store}`, node.values[series]))
          : Object.entries(series).map(([key, name]) => line(name, data.cluster[key])),
    }));
  }, [data, charts, periodMs, demo]);
  if (data.times_ms.length < 2)
    return <Empty>There is not enough history yet. Nodes record a point every {duration(data.step_ms)}.</Empty>;
  return (
    <div class="columns">
      {plots.map((plot) => (
        <Chart key={plot.title} {...plot} />
      ))}
    </div>
  );
}

export function Charts({
  title,
  charts,
  ...subject
}: {
  title: string;
  charts: Spec[];
  store?: string;
  namespace?: string;
}): JSX.Element {
  const [period, setPeriod] = useState<keyof typeof PERIODS>("recent");
  const series = usePoll(api.series(period === "day" ? "day" : "hour", subject));
  return (
    <Panel
      title={title}
      source={series}
      actions={<Choice name="Period" options={PERIODS} value={period} onChange={setPeriod} />}
    >
      {(data) => <Plots data={data} charts={charts} periodMs={PERIOD_MS[period]} />}
    </Panel>
  );
}
