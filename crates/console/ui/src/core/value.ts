// The forms in which a stored value is displayed.
import { visible } from "./format";

const BYTES_PER_LINE = 16;
/** Deeper levels are not indented further, so that the text grows only linearly. */
const DEPTH_MAX = 16;
/** A string, an empty container, a structural character, or white space. */
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/gs;

const pairs = (hex: string): string[] => hex.match(/../g) ?? [];

export function hexDump(hex: string, offset: number): string {
  const bytes = pairs(hex);
  const lines = [];
  for (let at = 0; at < bytes.length; at += BYTES_PER_LINE) {
    lines.push(`${(offset + at).toString(16).padStart(6, "0")}  ${bytes.slice(at, at + BYTES_PER_LINE).join(" ")}`);
  }
  return lines.join("\n");
}

function jsonText(hex: string): string | undefined {
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(
      Uint8Array.from(pairs(hex), (it) => parseInt(it, 16)),
    );
    return JSON.parse(text) instanceof Object ? text : undefined;
  } catch {
    return undefined;
  }
}

/** Indents a JSON object or array. It changes only white space: `JSON.stringify` would round large numbers. */
export function indentedJson(hex: string): string | undefined {
  let depth = 0;
  const newLine = (change: number) => `\n${"  ".repeat(Math.min((depth += change), DEPTH_MAX))}`;
  return jsonText(hex)?.replace(JSON_TOKEN, (token) => {
    if (token.startsWith('"')) return visible(token);
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    return token === ":" ? ": " : token.replace(/\s/g, "");
  });
}
