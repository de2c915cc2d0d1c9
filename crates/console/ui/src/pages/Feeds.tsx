import type { JSX } from "preact";
import { api } from "../api/routes";
import { PageHead } from "../components/basics";
import { usePoll } from "../hooks/poll";
import { Cursors } from "../panels/Cursors";
import { GarbageCollection } from "../panels/GarbageCollection";

export function Feeds(): JSX.Element {
  const source = usePoll(api.feeds());
  return (
    <>
      <PageHead title="Feeds" about="A cursor keeps the versions that its feed has not read yet." />
      <Cursors kind="feed" source={source} />
      <GarbageCollection source={source} />
    </>
  );
}
