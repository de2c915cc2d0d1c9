// Addresses of pages, which have the form `#/page/id?query`.

export interface Route {
  page: string;
  id: string | undefined;
  query: URLSearchParams;
}

export type Query = Record<string, string | number | null | undefined>;

export function parseRoute(hash: string): Route {
  const [path = "", ...query] = hash.replace(/^#\/?/, "").split("?");
  const [page, id] = path.split("/");
  return { page: page || "overview", id: id || undefined, query: new URLSearchParams(query.join("?")) };
}

/** Appends the parameters that have a value. */
export function withQuery(path: string, query: Query): string {
  const params = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value != null && value !== "") params.set(name, String(value));
  }
  const text = params.toString();
  return text ? `${path}?${text}` : path;
}
