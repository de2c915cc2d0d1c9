import type { ComponentChildren, FunctionComponent, JSX } from "preact";
import { useContext, useEffect, useErrorBoundary, useRef } from "preact/hooks";
import { api } from "../api/routes";
import type { Session } from "../api/types";
import { Brand, FailureNotice, Notice, PageHead } from "../components/basics";
import { Icon, type IconName } from "../components/Icon";
import type { Route } from "../core/route";
import { useAction } from "../hooks/action";
import { useSession } from "../hooks/session";
import { ThemeContext } from "../hooks/theme";
import { Backups } from "../pages/Backups";
import { Events } from "../pages/Events";
import { Feeds } from "../pages/Feeds";
import { HeatMap } from "../pages/HeatMap";
import { Keys } from "../pages/Keys";
import { Namespaces } from "../pages/Namespaces";
import { NodeDetail, Nodes } from "../pages/Nodes";
import { Overview } from "../pages/Overview";
import { RangeDetail } from "../pages/Range";
import { Ranges } from "../pages/Ranges";
import { Settings } from "../pages/Settings";
import { Transactions } from "../pages/Transactions";

interface Page {
  path: IconName;
  title: string;
  List: FunctionComponent<Route>;
  Detail?: FunctionComponent<{ id: string }>;
}

const PAGES: Page[] = [
  { path: "overview", title: "Overview", List: Overview },
  { path: "nodes", title: "Nodes", List: Nodes, Detail: NodeDetail },
  { path: "ranges", title: "Ranges", List: Ranges, Detail: RangeDetail },
  { path: "heatmap", title: "Heat map", List: HeatMap },
  { path: "transactions", title: "Transactions", List: Transactions },
  { path: "namespaces", title: "etcd namespaces", List: Namespaces },
  { path: "events", title: "Events", List: Events },
  { path: "backups", title: "Backups", List: Backups },
  { path: "feeds", title: "Feeds", List: Feeds },
  { path: "keys", title: "Keys", List: Keys },
  { path: "settings", title: "Settings", List: Settings },
];

function content(page: Page | undefined, route: Route): JSX.Element {
  if (page && route.id === undefined) return <page.List {...route} />;
  if (page?.Detail && route.id && /^\d{1,20}$/.test(route.id)) return <page.Detail id={route.id} />;
  return <PageHead title="Page not found" about={<a href="#/">Go to the overview</a>} />;
}

/** Keeps the navigation working when a page throws. */
function Boundary({ children }: { children: ComponentChildren }): JSX.Element {
  const failed = Boolean(useErrorBoundary((error) => reportError(error))[0]);
  return failed ? (
    <Notice tone="bad">This page could not be displayed. Reload it, as the node may have been upgraded.</Notice>
  ) : (
    <>{children}</>
  );
}

interface AccountProps {
  onToggleTheme: () => void;
  onSession: (session: Session) => void;
}

function Account({ onToggleTheme, onSession }: AccountProps): JSX.Element {
  const session = useSession();
  const theme = useContext(ThemeContext);
  const logout = useAction();
  return (
    <div class="account">
      <button onClick={onToggleTheme}>
        <Icon name="theme" />
        {theme === "dark" ? "Light theme" : "Dark theme"}
      </button>
      {(session.method === "password" || session.method === "link") && (
        <button onClick={() => logout.run(() => api.logout().then(onSession))}>
          <Icon name="logout" />
          Log out
        </button>
      )}
      <FailureNotice failure={logout.failure} />
      <small class="muted">
        {session.method === "none" ? (
          "Not logged in"
        ) : (
          <>
            Logged in as <b>{session.user}</b>
          </>
        )}
        <br />
        Version {session.version} · <a href="/ui/licenses.txt">Licences</a>
      </small>
    </div>
  );
}

export function Shell({ route, ...account }: AccountProps & { route: Route }): JSX.Element {
  const main = useRef<HTMLElement>(null);
  const page = PAGES.find(({ path }) => path === route.page);
  const place = `${route.page}/${route.id ?? ""}`;
  const shown = useRef(place);
  useEffect(() => {
    document.title = `${main.current?.querySelector("h1")?.textContent ?? "Console"} · Cribwork`;
    if (shown.current === place) return;
    shown.current = place;
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [place]);
  return (
    <div class="shell">
      <header class="sidebar">
        <div>
          <button class="skip offscreen" onClick={() => main.current?.focus()}>
            Skip to content
          </button>
          <Brand />
          <nav aria-label="Pages">
            {PAGES.map(({ path, title }) => (
              <a key={path} href={`#/${path}`} aria-current={path === route.page ? "page" : undefined}>
                <Icon name={path} />
                {title}
              </a>
            ))}
          </nav>
          <Account {...account} />
        </div>
      </header>
      <main ref={main} tabIndex={-1}>
        <Boundary key={place}>{content(page, route)}</Boundary>
      </main>
    </div>
  );
}
