// Runs `oidc-provider` with one client, whose redirect URI it reads from stdin. Every login but "eve" is in the group
// "staff". The issuer's host is `localhost`, which makes it another site than a gateway at 127.0.0.1.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import { type IncomingMessage, type ServerResponse, createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";
import { readInput } from "./input.ts";

const SCOPE = "openid profile email groups";
/** The library's own page for development loads a font from the internet. */
const LOGIN_PAGE = `<!doctype html><title>Issuer</title>
<form method="post"><label>Login <input name="login"></label><button>Sign in</button></form>`;

const { clientId, clientSecret } = readInput<{ clientId: string; clientSecret: string }>();
const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
const issuer = `http://localhost:${(server.address() as AddressInfo).port}`;
console.log(`issuer at ${issuer}`);
const [redirectUri] = (await once(createInterface({ input: process.stdin }), "line")) as [string];

const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const provider = new Provider(issuer, {
  clients: [{ client_id: clientId, client_secret: clientSecret, redirect_uris: [redirectUri] }],
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  cookies: { keys: [randomUUID()] },
  claims: { openid: ["sub"], profile: ["preferred_username"], email: ["email"], groups: ["groups"] },
  features: { devInteractions: { enabled: false } },
  pkce: { required: () => true },
  findAccount: (_, login) => ({
    accountId: login,
    claims: () => ({ sub: login, preferred_username: login, groups: [login === "eve" ? "guests" : "staff"] }),
  }),
});

async function interact(request: IncomingMessage, response: ServerResponse): Promise<void> {
  if (request.method !== "POST") {
    response.writeHead(200, { "content-type": "text/html" }).end(LOGIN_PAGE);
    return;
  }
  const accountId = new URLSearchParams(await text(request)).get("login") ?? "";
  const grant = new provider.Grant({ accountId, clientId });
  grant.addOIDCScope(SCOPE);
  await provider.interactionFinished(request, response, {
    login: { accountId },
    consent: { grantId: await grant.save() },
  });
}

const serveProtocol = provider.callback();
server.on("request", (request, response) => {
  const serve = request.url?.startsWith("/interaction/") ? interact : serveProtocol;
  void serve(request, response);
});
console.log("issuer ready");
