// Adds two SSH keys on the SSH page, and deletes the second.

import assert from "node:assert/strict";
import { input, screenshot } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import {
  MARKUP,
  assertMarkupIsText,
  button,
  checkPage,
  field,
  heading,
  link,
  row,
  submitDialog,
  waitForText,
} from "./steps.ts";

const { publicKeys, fingerprint } = input as typeof input & { publicKeys: [string, string]; fingerprint: string };

await runAsUser(
  async (page) => {
    await link(page, "SSH").click();
    await heading(page, "No SSH keys yet").waitFor();
    await waitForText(page, fingerprint);
    await waitForText(page, `${input.handle}@127.0.0.1`);

    await button(page, "New key").click();
    for (const [text, message] of [
      ["-----BEGIN OPENSSH PRIVATE KEY-----", "it was not sent"],
      ["ssh-ed25519 AAAA", "one OpenSSH public key"],
    ] as const) {
      await field(page, "Public key").fill(text);
      await button(page, "Add key").click();
      await waitForText(page.getByRole("dialog"), message);
    }
    await field(page, "Public key").fill(publicKeys[0]);
    await submitDialog(page, "Add key");
    await row(page, "laptop", "ssh-ed25519", "SHA256:").waitFor();

    await button(page, "New key").click();
    await field(page, "Public key").fill(publicKeys[1]);
    await field(page, "Name").fill(MARKUP);
    await submitDialog(page, "Add key");
    await assertMarkupIsText(page.locator("tbody"));
    await checkPage(page, "keys");
    await page.setViewportSize({ width: 390, height: 800 });
    await screenshot(page, "keys-phone");

    await button(page, `Delete ${MARKUP}`).click();
    await submitDialog(page, "Delete key");
    await row(page, MARKUP).waitFor({ state: "detached" });
    assert.equal(await row(page).count(), 1);
  },
  [/400/],
);
