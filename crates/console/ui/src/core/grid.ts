// The geometry and colour scale of the range map and the heat map.

/** Cells are numbered row by row. */
export interface Grid {
  cells: number;
  columns: number;
  cellWidth: number;
  cellHeight: number;
  left: number;
}

export function cellOrigin(grid: Grid, cell: number): { x: number; y: number } {
  return {
    x: grid.left + (cell % grid.columns) * grid.cellWidth,
    y: Math.floor(cell / grid.columns) * grid.cellHeight,
  };
}

export function cellAt(grid: Grid, x: number, y: number): number | undefined {
  const column = Math.floor((x - grid.left) / grid.cellWidth);
  const cell = Math.floor(y / grid.cellHeight) * grid.columns + column;
  return column >= 0 && column < grid.columns && cell >= 0 && cell < grid.cells ? cell : undefined;
}

/** The cell that a key moves to, or nothing if it is not a navigation key. */
export function moved({ cells, columns }: Grid, cell: number, key: string): number | undefined {
  const steps: Record<string, number> = {
    ArrowLeft: -1,
    ArrowRight: 1,
    ArrowUp: -columns,
    ArrowDown: columns,
    PageUp: -10 * columns,
    PageDown: 10 * columns,
    Home: -cell,
    End: cells - 1 - cell,
  };
  const step = steps[key];
  if (step === undefined) return undefined;
  return cell + step >= 0 && cell + step < cells ? cell + step : cell;
}

/** Lays out squares that fill about `height`, within the sizes that stay legible. */
export function squares(cells: number, width: number, height: number): Grid {
  const side = Math.max(4, Math.min(44, Math.floor(Math.sqrt((width * height) / Math.max(cells, 1)))));
  return { cells, columns: Math.max(1, Math.floor(width / side)), cellWidth: side, cellHeight: side, left: 0 };
}

export const HEAT_LEVELS = 8;

/** Level 0 means no load. The square root keeps light load visible beside a hot spot. */
export function heatLevel(value: number, max: number): number {
  return value > 0 ? Math.ceil(Math.sqrt(Math.min(1, value / max)) * (HEAT_LEVELS - 1)) : 0;
}
