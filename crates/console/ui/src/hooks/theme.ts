import { createContext } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";

export type Theme = "light" | "dark";

/** Canvases read this in order to redraw when the theme changes. */
export const ThemeContext = createContext<Theme>("light");

const STORAGE_KEY = "cribwork-theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = (): Theme => (prefersDark.matches ? "dark" : "light");

function preferredTheme(): Theme {
  try {
    const stored = localStorage.getItem(STORAGE_KEY);
    if (stored === "light" || stored === "dark") return stored;
  } catch {
    // The browser blocks storage, so there is no stored choice.
  }
  return systemTheme();
}

function apply(theme: Theme): Theme {
  document.documentElement.dataset.theme = theme;
  return theme;
}

/** The theme and its toggle. Toggling back to the system's theme follows the system again. */
export function useThemeChoice(): [Theme, () => void] {
  const [theme, setTheme] = useState(() => apply(preferredTheme()));
  useLayoutEffect(() => {
    const update = () => setTheme(apply(preferredTheme()));
    prefersDark.addEventListener("change", update);
    return () => prefersDark.removeEventListener("change", update);
  }, []);
  const toggle = () => {
    const next = theme === "dark" ? "light" : "dark";
    setTheme(apply(next));
    try {
      if (next === systemTheme()) localStorage.removeItem(STORAGE_KEY);
      else localStorage.setItem(STORAGE_KEY, next);
    } catch {
      // The browser blocks storage, so the choice lasts until the page reloads.
    }
  };
  return [theme, toggle];
}

const tokens = new Map<string, string>();

/** The value of a CSS variable in the current theme. It is cached, since a lookup forces a style calculation. */
export function token(name: string): string {
  const root = document.documentElement;
  const key = `${root.dataset.theme ?? ""} ${name}`;
  const value = tokens.get(key) ?? getComputedStyle(root).getPropertyValue(`--${name}`).trim();
  tokens.set(key, value);
  return value;
}
