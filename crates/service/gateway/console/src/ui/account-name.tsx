// Shows another account by its handle and its DID.

import { handleOf } from "../api/names";
import { Fragment, h } from "../core/dom";

export function AccountName({ did }: { did: string }) {
  const handle = handleOf(did);
  return (
    <>
      {handle && <p>{handle}</p>}
      <code>{did}</code>
    </>
  );
}
