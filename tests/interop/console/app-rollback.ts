// Replaces a secret with a variable, and removes a volume and the URL. A rollback says so, and brings them all back.

import assert from "node:assert/strict";
import { REFUSALS, deploySite, listObjects, openApp, setVariable, waitForRelease, waitForSite } from "./app-steps.ts";
import { runAsUser } from "./signed-in.ts";
import { button, card, checkPage, deployChange, field, link, row, submitDialog, waitForText } from "./steps.ts";

await runAsUser(async (page) => {
  const fields = { "Secret variables": "TOKEN=first", Volumes: "/data 16Mi", "Short name": "shop" };
  const url = await deploySite(page, fields);
  await openApp(page, 1);

  await setVariable(page, "TOKEN", "visible");
  await field(page, "Replace the secret with a visible variable").check();
  await submitDialog(page, "Add to changes");
  await button(page, "Remove /data").click();
  await deployChange(page);
  await waitForRelease(page, 2);
  await waitForSite(url, "A= B= TOKEN=visible");
  await link(page, "All settings").click();
  await field(page, "URL").selectOption("No URL");
  await button(page, "Deploy").click();
  await openApp(page, 3);

  const dialog = page.getByRole("dialog");
  await button(page, "Roll back to release 1").click();
  await waitForText(dialog, "The secret TOKEN gets the value that it had in release 1.");
  await waitForText(dialog, "The volume /data is mounted again");
  await waitForText(dialog, `The app gets its URL again, at ${url.hostname}.`);
  await checkPage(page, "dialog");
  await submitDialog(page, "Roll back");
  await waitForRelease(page, 4);
  await waitForSite(url, "A= B= TOKEN=first");
  await row(page, "TOKEN", "Secret").and(card(page, "Variables").locator("tr")).waitFor();
  await waitForText(card(page, "Volumes"), "/data");

  await button(page, "Roll back to release 3").click();
  await waitForText(dialog, "The app loses its URL and its domains.");
  await waitForText(dialog, "The volume /data stays mounted");
  await submitDialog(page, "Roll back");
  await waitForRelease(page, 5);
  assert.deepEqual(await listObjects(page, "busybox/apis/networking.k8s.io/v1/ingresses"), []);
}, REFUSALS);
