import { useState } from "preact/hooks";
import { asFailure, type Failure } from "../api/client";

export interface Action {
  busy: boolean;
  failure: Failure | undefined;
  /** Does nothing while an earlier change is in flight. */
  run: (change: () => Promise<unknown>) => void;
}

/** Tracks a change that the user asked for. */
export function useAction(): Action {
  const [busy, setBusy] = useState(false);
  const [failure, setFailure] = useState<Failure>();
  const run: Action["run"] = (change) => {
    if (busy) return;
    setBusy(true);
    setFailure(undefined);
    change()
      .catch((error: unknown) => setFailure(asFailure(error)))
      .finally(() => setBusy(false));
  };
  return { busy, failure, run };
}
