// Delays the success of a rollout until its URL answers. Requests keep a cluster awake, so they end with the result.

import { type AppId, type Rollout, getRolloutWithUrlCheck } from "../api/deploy";

/** The time in which the URL must work after the Pods are ready. */
const URL_TIMEOUT_MS = 10_000;

/** The check of one release. */
interface Check {
  deployedAt?: string;
  url: string;
  startedAt: number;
  isDone: boolean;
  result?: Rollout["urlCheck"];
}

export class UrlChecker {
  private check?: Check;

  constructor(private readonly app: AppId) {}

  /** Discards the result, so that the next call of `apply` sends another request. */
  reset(): void {
    this.check = undefined;
  }

  /** Returns `rollout` with the result of the check. `publish` receives the state during a request. */
  async apply(rollout: Rollout, signal: AbortSignal, publish: (rollout: Rollout) => void): Promise<Rollout> {
    const { phase, url, deployedAt, asleep } = rollout;
    if (phase !== "Ready" || !url || asleep) {
      this.reset();
      return rollout;
    }
    if (this.check?.url !== url || this.check.deployedAt !== deployedAt) {
      this.check = { url, deployedAt, startedAt: Date.now(), isDone: false };
    }
    const check = this.check;
    if (check.isDone) return withResult(rollout, check.result);

    const message = "waiting until the URL answers";
    const waiting: Rollout = { ...rollout, phase: "Progressing", step: "Route", message };
    publish(waiting);
    // The first request may time out while the server obtains a certificate, so a later one decides.
    const isLastAttempt = Date.now() - check.startedAt > URL_TIMEOUT_MS;
    const checked = await getRolloutWithUrlCheck(this.app, signal);
    const hasChanged = checked.phase !== "Ready" || checked.deployedAt !== deployedAt;
    const mustRetry = checked.urlCheck?.answers === false && !isLastAttempt;
    if (hasChanged || mustRetry) return waiting;
    check.isDone = true;
    check.result = checked.urlCheck;
    return withResult(rollout, check.result);
  }
}

function withResult(rollout: Rollout, urlCheck: Rollout["urlCheck"]): Rollout {
  if (!urlCheck) {
    const warning = "the server has not requested the URL; open it to check the app";
    return { ...rollout, warnings: [...rollout.warnings, warning] };
  }
  if (!urlCheck.answers) {
    const message = `the Pods are ready, but ${urlCheck.message ?? "the URL does not answer"}`;
    return { ...rollout, phase: "Failed", step: "Route", message, urlCheck };
  }
  const warnings = urlCheck.message ? [...rollout.warnings, urlCheck.message] : rollout.warnings;
  return { ...rollout, message: "the Pods are ready, and the URL has answered", warnings, urlCheck };
}
