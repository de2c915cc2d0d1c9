import type { ComponentChildren, JSX } from "preact";
import { Empty } from "./basics";

export type Column<Row> = [title: string, cell: (row: Row) => ComponentChildren, kind?: "number" | "prose"];

interface Props<Row> {
  name: string;
  rows: readonly Row[];
  columns: Column<Row>[];
  empty: string;
  /** Identifies a row, so that focus stays on it when rows move. */
  id?: (row: Row) => string;
}

export function Table<Row>({ name, rows, columns, empty, id }: Props<Row>): JSX.Element {
  if (rows.length === 0) return <Empty>{empty}</Empty>;
  return (
    <div class="table" tabIndex={0} role="group" aria-label={`${name} table`}>
      <table aria-label={name}>
        <thead>
          <tr>
            {columns.map(([title, , kind]) => (
              <th key={title} scope="col" class={kind}>
                {title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, index) => (
            <tr key={id?.(row) ?? index}>
              {columns.map(([title, cell, kind]) => (
                <td key={title} class={kind}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
