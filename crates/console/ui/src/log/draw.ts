// Draws the index axis and the lanes of the replicated log.
import type { LogEntry, ReplicaStatus } from "../api/types";
import type { Pen } from "../components/Canvas";
import { count } from "../core/format";
import { token } from "../hooks/theme";
import { laneAxis, type Axis } from "./model";

export const AXIS_HEIGHT = 20;
export const LANE_HEIGHT = 52;
/** Room on the right for the marks of the newest entry. */
export const MARGIN = 6;

const TOP = 10;
const CELL_HEIGHT = 32;
const BOTTOM = TOP + CELL_HEIGHT;
const MIDDLE = TOP + CELL_HEIGHT / 2 + 0.5;
const GAP = 2;
/** Indexes of the series colours. The first terms get those that are least like the red of a diverged entry. */
const TERM_COLORS = [5, 0, 2, 3, 1, 4];

/** The name of both the CSS class and the variable with a term's colour. */
export const termColor = (term: number): string => `series-${TERM_COLORS[term % TERM_COLORS.length] ?? 0}`;

const leftOf = (axis: Axis, index: number) => Math.round((index - axis.first) * axis.slotWidth);

export function drawAxis(pen: Pen, axis: Axis): void {
  const end = axis.first + axis.slots;
  pen.fillStyle = token("muted");
  pen.textAlign = "center";
  for (let index = axis.first; index < end; index++) {
    const x = Math.round(leftOf(axis, index + 0.5) - GAP / 2);
    const major = index % 10 === 0;
    pen.fillRect(x, AXIS_HEIGHT, 1, major ? -6 : -2);
    if (!major) continue;
    const half = pen.measureText(count(index)).width / 2;
    pen.fillText(count(index), Math.max(half, Math.min(x, leftOf(axis, end) - half)), 6);
  }
}

function cellPath(pen: Pen, axis: Axis, index: number): void {
  const x = leftOf(axis, index);
  pen.beginPath();
  pen.roundRect(x + 0.5, TOP + 0.5, leftOf(axis, index + 1) - x - GAP - 1, CELL_HEIGHT - 1, 3);
}

function glyph({ kind, term }: LogEntry, startsTerm: boolean): string {
  if (startsTerm) return String(term);
  return kind === "write" ? "" : "•";
}

function drawEntries(pen: Pen, axis: Axis, replica: ReplicaStatus, diverged: number): void {
  let term: number | undefined;
  pen.textAlign = "center";
  for (const entry of replica.entries.filter(({ index }) => index >= axis.first)) {
    const lost = entry.index >= diverged;
    const committed = entry.index <= replica.committed_index;
    const color = token(lost ? "bad" : termColor(entry.term));
    cellPath(pen, axis, entry.index);
    pen.fillStyle = committed ? color : `${color}22`;
    pen.strokeStyle = color;
    pen.fill();
    pen.stroke();
    pen.fillStyle = committed ? token("surface") : color;
    // A notch under each label of the axis shows the movement of a log whose entries all look alike.
    if (entry.index % 10 === 0) pen.fillRect(Math.round(leftOf(axis, entry.index + 0.5)) - GAP, TOP, 2, 7);
    pen.fillText(
      lost ? "×" : glyph(entry, entry.term !== term),
      leftOf(axis, entry.index + 0.5) - GAP / 2,
      MIDDLE,
      axis.slotWidth - GAP - 1,
    );
    term = entry.term;
  }
}

function drawMarks(pen: Pen, axis: Axis, replica: ReplicaStatus): void {
  const after = (index: number) => leftOf(axis, index + 1) - GAP / 2;
  const triangle = (index: number, tip: number, base: number) => {
    const x = after(index);
    // A mark before the start of the axis points left.
    const middle = (tip + base) / 2;
    pen.fill(new Path2D(x < 0 ? `M0 ${middle}l8 -4v8z` : `M${x} ${tip}L${x - 5} ${base}h10z`));
  };
  pen.fillStyle = token("text");
  pen.fillRect(after(replica.last_index) - 1, TOP - 1, 2, CELL_HEIGHT + 2);
  triangle(replica.committed_index, TOP - 2, 1);
  triangle(replica.applied_index, BOTTOM + 2, LANE_HEIGHT - 1);
}

/** Labels the part of a lane from `left` to `right` that has no cells. */
function drawGap(pen: Pen, left: number, right: number, text: string): void {
  if (right <= left) return;
  pen.fillStyle = token("sunken");
  pen.fillRect(left, TOP, right - left - GAP, CELL_HEIGHT);
  pen.fillStyle = token("muted");
  pen.textAlign = "center";
  if (pen.measureText(text).width < right - left - 8) pen.fillText(text, (left + right) / 2, MIDDLE);
}

export function drawLane(
  pen: Pen,
  shared: Axis,
  replica: ReplicaStatus | null,
  diverged: number,
  missing: boolean,
): void {
  const end = shared.first + shared.slots;
  const right = leftOf(shared, end);
  pen.font = `600 12px ${token("sans")}`;
  if (!replica) {
    drawGap(pen, 0, right, "No data");
    return;
  }
  const axis = laneAxis(shared, replica.last_index);
  const oldest = replica.entries[0]?.index ?? replica.last_index + 1;
  drawGap(pen, 0, leftOf(axis, oldest), oldest <= replica.first_index ? "Compacted" : "Older entries");
  if (axis === shared) {
    pen.fillStyle = token("sunken");
    for (let index = replica.last_index + 1; index < end; index++) {
      cellPath(pen, axis, index);
      pen.fill();
    }
  } else {
    const x = leftOf(axis, replica.last_index + 1) + 8;
    pen.strokeStyle = token("muted");
    pen.stroke(new Path2D(`M${x} ${BOTTOM}l8 -${CELL_HEIGHT}M${x + 6} ${BOTTOM}l8 -${CELL_HEIGHT}`));
    drawGap(pen, x + 22, right, `${count(end - 1 - replica.last_index)} entries behind`);
  }
  pen.globalAlpha = missing ? 0.55 : 1;
  drawEntries(pen, axis, replica, diverged);
  drawMarks(pen, axis, replica);
}
