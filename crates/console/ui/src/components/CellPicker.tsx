import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { cellAt, cellOrigin, HEAT_LEVELS, moved, type Grid } from "../core/grid";
import { Canvas, type Pen } from "./Canvas";

interface Props {
  name: string;
  grid: Grid;
  width: number;
  height: number;
  /** The cell that keyboard focus starts on. */
  first?: number;
  draw: (pen: Pen) => void;
  describe: (cell: number) => string;
  open: (cell: number) => void;
}

/** A canvas whose cells open a range. The selection is an overlay, so moving it redraws no cell. */
export function CellPicker({ name, grid, width, height, first = 0, draw, describe, open }: Props): JSX.Element {
  const [picked, pick] = useState<number>();
  const cell = picked !== undefined && picked < grid.cells ? picked : undefined;
  const under = (event: MouseEvent) => cellAt(grid, event.offsetX, event.offsetY);
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.altKey || event.metaKey || event.ctrlKey) return;
    if (event.key === "Enter") open(cell ?? first);
    const next = moved(grid, cell ?? first, event.key);
    if (next === undefined) return;
    event.preventDefault();
    pick(next);
  };
  const onClick = (event: MouseEvent) => {
    const clicked = under(event);
    if (clicked !== undefined) open(clicked);
  };
  return (
    <>
      <div
        class="picker"
        role="application"
        aria-label={name}
        tabIndex={0}
        onKeyDown={onKeyDown}
        onFocus={() => pick(cell ?? first)}
        onBlur={() => pick(undefined)}
      >
        <Canvas
          aria-hidden="true"
          width={width}
          height={height}
          draw={draw}
          onClick={onClick}
          onMouseMove={(event) => pick(under(event))}
          onMouseLeave={() => pick(undefined)}
        />
        {cell !== undefined && (
          <svg aria-hidden="true">
            <rect {...cellOrigin(grid, cell)} width={grid.cellWidth} height={grid.cellHeight} />
          </svg>
        )}
      </div>
      <p class="readout" role="status" aria-label="Selection">
        {cell === undefined
          ? "Point at a cell or use the arrow keys. Click or press Enter to open its range."
          : describe(cell)}
      </p>
    </>
  );
}

export function HeatScale({ max }: { max: string }): JSX.Element {
  return (
    <li>
      0
      <span class="scale">
        {Array.from({ length: HEAT_LEVELS }, (_, level) => (
          <i key={level} class={`swatch heat-${level}`} />
        ))}
      </span>
      {max}
    </li>
  );
}
