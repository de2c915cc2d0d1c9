import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Session } from "../api/types";

export const SessionContext = createContext<Session | undefined>(undefined);

export function useSession(): Session {
  const session = useContext(SessionContext);
  if (!session) throw new Error("a page was rendered before login");
  return session;
}
