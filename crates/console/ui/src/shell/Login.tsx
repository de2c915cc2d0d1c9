import type { JSX } from "preact";
import type { Failure } from "../api/client";
import { api } from "../api/routes";
import type { Session } from "../api/types";
import { Brand, Empty, FailureNotice } from "../components/basics";
import { submitted } from "../components/forms";
import { useAction } from "../hooks/action";

interface Props {
  session: Session | undefined;
  failure: Failure | undefined;
  onSession: (session: Session) => void;
  onRetry: () => void;
}

export function Login({ session, failure, onSession, onRetry }: Props): JSX.Element {
  const action = useAction();
  if (!session) {
    return (
      <main class="login">
        <FailureNotice failure={failure} />
        {failure ? <button onClick={onRetry}>Try again</button> : <Empty>Loading…</Empty>}
      </main>
    );
  }
  const logIn = submitted((field) =>
    action.run(() => api.login({ user: field("user"), password: field("password") }).then(onSession)),
  );
  return (
    <main class="login">
      <Brand />
      <div class="panel stack">
        <h1>Log in</h1>
        <FailureNotice failure={action.failure ?? failure} />
        {session.password_login && (
          <form class="stack" onSubmit={logIn}>
            <label>
              User
              <input name="user" autocomplete="username" autocapitalize="none" required autofocus />
            </label>
            <label>
              Password
              <input name="password" type="password" autocomplete="current-password" required />
            </label>
            <button class="primary" aria-disabled={action.busy}>
              Log in
            </button>
          </form>
        )}
        <p class="muted">
          For a single-use login link, run <code class="command">cribwork console</code> with your certificate.
        </p>
      </div>
    </main>
  );
}
