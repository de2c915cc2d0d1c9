import type { JSX } from "preact";
import { useCallback, useEffect, useState } from "preact/hooks";
import { asFailure, get, subscribe, type Failure } from "../api/client";
import { api } from "../api/routes";
import type { Session } from "../api/types";
import { useRoute } from "../hooks/route";
import { SessionContext } from "../hooks/session";
import { ThemeContext, useThemeChoice } from "../hooks/theme";
import { Login } from "./Login";
import { Shell } from "./Shell";

/** Owns the theme and the login state. */
export function App(): JSX.Element {
  const [theme, toggleTheme] = useThemeChoice();
  const route = useRoute();
  const [session, setSession] = useState<Session>();
  const [failure, setFailure] = useState<Failure>();
  const [linkFailure, setLinkFailure] = useState<Failure>();
  const reload = useCallback(() => {
    setFailure(undefined);
    get(api.session()).then(setSession, (error: unknown) => setFailure(asFailure(error)));
  }, []);
  const atLogin = route.page === "login";
  const token = atLogin ? route.query.get("token") : null;

  useEffect(() => subscribe("login-required", reload), [reload]);
  useEffect(() => {
    if (!atLogin) {
      reload();
      return;
    }
    // The token must not stay in the address bar or the history.
    history.replaceState(null, "", "#/login");
    const login = token ? api.login({ token }) : Promise.resolve();
    login.catch((error: unknown) => setLinkFailure(asFailure(error))).finally(() => location.replace("#/"));
  }, [atLogin, token, reload]);

  const onSession = (next: Session) => {
    setLinkFailure(undefined);
    setSession(next);
  };
  if (atLogin || !session?.authenticated) {
    return (
      <Login
        session={atLogin ? undefined : session}
        failure={failure ?? linkFailure}
        onSession={onSession}
        onRetry={reload}
      />
    );
  }
  return (
    <ThemeContext.Provider value={theme}>
      <SessionContext.Provider value={session}>
        <Shell route={route} onToggleTheme={toggleTheme} onSession={onSession} />
      </SessionContext.Provider>
    </ThemeContext.Provider>
  );
}
