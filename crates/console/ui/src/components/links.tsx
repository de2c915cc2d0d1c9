import type { JSX } from "preact";
import { NONE } from "../core/format";

/** Events give this as the range of the placement group, which has no page. */
const PLACEMENT_GROUP = "0";

interface Props {
  id: string | null | undefined;
}

export function NodeLink({ id }: Props): JSX.Element {
  return id && id !== "0" ? <a href={`#/nodes/${id}`}>Store {id}</a> : <>{NONE}</>;
}

export function RangeLink({ id }: Props): JSX.Element {
  if (id === PLACEMENT_GROUP) return <>Placement group</>;
  return id ? <a href={`#/ranges/${id}`}>Range {id}</a> : <>{NONE}</>;
}

export function TxnLink({ id }: { id: string }): JSX.Element {
  return <a href={`#/transactions?ts=${id}`}>{id}</a>;
}
