// Runs the scenarios that start with a sign-in.

import type { Page } from "playwright-core";
import { input, runScenario } from "./harness.ts";
import { signIn, signInAsOperator } from "./steps.ts";

type Scenario = (page: Page) => Promise<void>;

/** Runs `scenario` as the user of the input's `handle`. */
export function runAsUser(scenario: Scenario, expectedErrors?: RegExp[]): Promise<void> {
  return runScenario(async (page) => {
    await signIn(page);
    await scenario(page);
  }, expectedErrors);
}

/** Runs `scenario` as the operator. The input's `signInLink` is a link of `socialweb-computer console`. */
export function runAsOperator(scenario: Scenario): Promise<void> {
  const { signInLink } = input as typeof input & { signInLink: string };
  return runScenario(async (page) => {
    await signInAsOperator(page, signInLink);
    await scenario(page);
  });
}
