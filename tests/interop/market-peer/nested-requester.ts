// The peer as a requester inside a VM. The script `guest/nested-program.sh` runs in the sandbox, and calls it.

import assert from "node:assert/strict";
import { Account, type Login } from "./account.ts";
import { guestScript } from "./cloud-config.ts";
import { NSID, type Ref, parseUri } from "./protocol.ts";
import { type Order, Requester } from "./requester.ts";
import { type Fields, serve, until } from "./support.ts";

export class NestedRequester {
  /** The bidder from which it rents. */
  target?: Pick<Order, "bidder" | "bidderUrl">;
  private readonly phases = new Map<string, "Held" | "Released">();

  /** Signs in, and returns the text of the program for VMs. */
  async open(login: Login): Promise<string> {
    const account = await Account.open(login, "market_requester");
    const requester = new Requester(account);
    await requester.listen();
    let request: Fields = {};
    const port = await serve({
      "/introduce": async ({ body }) => {
        request = body;
        assert.equal(parseUri(body.contract as string).repo, body.principal);
        assert.match(body.nonce as string, /^[0-9a-f]{48}$/);
        await account.write(NSID.associationRequest, body.principal as string, body);
        return { did: account.did };
      },
      "/rent/": async ({ rest: name, body }) => {
        const [uri, cid] = (body.reference as string).split("#");
        const { agent, contract, expiresAt } = (await account.resolve<{ contract: Ref }>({ uri, cid })).value;
        assert.deepEqual([parseUri(uri).repo, agent, contract.uri], [request.principal, account.did, request.contract]);
        assert(Date.parse(expiresAt as string) > Date.now(), "the association has no expiry in the future");
        const { bidder, bidderUrl } = await until("the nested requester's bidder", () => this.target);
        await requester.rent({ name, disk: "10G", bidder, bidderUrl });
        this.phases.set(name, "Held");
      },
      "/list": () => [...this.phases].map(([name, phase]) => ({ name, phase })),
      "/release/": async ({ rest: name }) => {
        await requester.release(name, { awaitsTermination: true });
        this.phases.set(name, "Released");
      },
    });
    return guestScript("nested-program.sh", { url: `http://127.0.0.1:${port}` });
  }

  /** Waits for the first VM, and returns the phases of all by their names. */
  rentals(): Promise<Fields> {
    return until("a nested rental", () => (this.phases.size > 0 ? Object.fromEntries(this.phases) : undefined));
  }
}
