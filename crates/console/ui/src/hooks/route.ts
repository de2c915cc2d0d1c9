import { useEffect, useState } from "preact/hooks";
import { parseRoute, withQuery, type Query, type Route } from "../core/route";

export function useRoute(): Route {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => {
    const update = () => setHash(location.hash);
    update();
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return parseRoute(hash);
}

export function navigate(path: string, query: Query = {}): void {
  location.hash = withQuery(`/${path}`, query);
}
