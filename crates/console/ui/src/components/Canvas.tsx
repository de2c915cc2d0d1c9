import type { JSX } from "preact";
import { useContext, useLayoutEffect, useRef } from "preact/hooks";
import { ThemeContext, token } from "../hooks/theme";

export type Pen = CanvasRenderingContext2D;

type Props = Omit<JSX.IntrinsicElements["canvas"], "width" | "height"> & {
  width: number;
  height: number;
  draw: (pen: Pen) => void;
};

/** A canvas measured in CSS pixels. It redraws only when `draw`, its size or the theme changes. */
export function Canvas({ width, height, draw, ...attributes }: Props): JSX.Element {
  const ref = useRef<HTMLCanvasElement>(null);
  const theme = useContext(ThemeContext);
  const ratio = devicePixelRatio;
  useLayoutEffect(() => {
    const pen = ref.current?.getContext("2d");
    if (!pen || width === 0) return;
    pen.save();
    pen.scale(ratio, ratio);
    pen.clearRect(0, 0, width, height);
    pen.font = `11px ${token("sans")}`;
    pen.textBaseline = "middle";
    draw(pen);
    pen.restore();
  }, [draw, width, height, theme, ratio]);
  return (
    <canvas
      ref={ref}
      class="canvas"
      width={Math.round(width * ratio)}
      height={Math.round(height * ratio)}
      {...attributes}
    />
  );
}
