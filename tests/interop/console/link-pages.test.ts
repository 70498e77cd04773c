// Tests the pages that the console suggests for a share link.

import assert from "node:assert/strict";
import { test } from "node:test";
import { linkPages } from "../../../crates/service/gateway/console/src/apps/link-pages.ts";

const admin = { url: "https://admin.test", hasPrivateUrl: true };
const web = { url: "https://web.test" };

await test("a link of a public cluster defaults to a private URL", () => {
  assert.deepEqual(linkPages([web, {}, admin], false), [admin.url]);
});

await test("a link of a private cluster defaults to a URL that is not private by itself", () => {
  assert.deepEqual(linkPages([admin, {}, web], true), [web.url, admin.url]);
});
