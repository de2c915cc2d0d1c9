import type { JSX } from "preact";

const PATHS = {
  overview: "M2 10h4l2.5-6 3 12 2.5-6h4",
  nodes: "M3 3h14v5.5H3zM3 11.5h14V17H3zM6 5.75h1M6 14.25h1",
  ranges: "M3 3h5.5v5.5H3zM11.5 3H17v5.5h-5.5zM3 11.5h5.5V17H3zM11.5 11.5H17V17h-5.5z",
  heatmap: "M10 2c1 4 5.5 6 5.5 10.5a5.5 5.5 0 0 1-11 0C4.5 10 6 8 7 7l1.5 3C10 8 10 5 10 2z",
  transactions: "M3 6h14l-3-3M17 14H3l3 3",
  events: "M10 2.5a7.5 7.5 0 1 0 0 15 7.5 7.5 0 0 0 0-15zM10 6v4l3 2",
  namespaces: "M10 2.5l7.5 4-7.5 4-7.5-4zM2.5 10l7.5 4 7.5-4M2.5 13.5l7.5 4 7.5-4",
  feeds: "M4 3.5A12.5 12.5 0 0 1 16.5 16M4 9a7 7 0 0 1 7 7M4.5 15.5h.1",
  backups: "M2.5 4h15v4h-15zM4 8v9h12V8M8 11.5h4",
  keys: "M6.5 10a3.5 3.5 0 1 0 0 7 3.5 3.5 0 0 0 0-7zM9 11l8-8M14 6l2.5 2.5",
  settings: "M3 5h14M3 10h14M3 15h14M7 3v4M13 8v4M8 13v4",
  theme: "M17 12A7.3 7.3 0 1 1 8 3a6.5 6.5 0 0 0 9 9z",
  logout: "M8 3H3v14h5M8 10h9M14 7l3 3-3 3",
  good: "M4 10.5l4 4 8-9",
  warn: "M10 4v7.5M10 15.5v.1",
  bad: "M5 5l10 10M15 5L5 15",
  pause: "M7 4v12M13 4v12",
  play: "M6 4l10 6-10 6z",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }): JSX.Element {
  return (
    <svg class="icon" viewBox="0 0 20 20" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
