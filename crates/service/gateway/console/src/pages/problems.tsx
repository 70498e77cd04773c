// Describes the problems of a cluster, in its badge and in notices.

import type { Problem } from "../api/health";
import { h } from "../core/dom";
import { plural, sentence } from "../core/format";
import { clusterLink, objectLink } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Notice } from "../ui/display";

/** The label of each reason that is not a Pod's, and the tab that has the details. */
const REASONS = new Map([
  ["SignInRequired", { label: "Sign-in required", tab: "market" }],
  ["RentalFailed", { label: "Rental failed", tab: "market" }],
  ["NoNode", { label: "No node", tab: "events" }],
  ["TrafficLimit", { label: "Traffic limit", tab: "workloads" }],
  ["WakeFailed", { label: "Wake failed", tab: "workloads" }],
  ["Unreadable", { label: "Health unknown", tab: "workloads" }],
]);

const labelOf = ({ reason }: Problem) => REASONS.get(reason)?.label ?? reason;

export function problemStatus(problems: Problem[]): Status | undefined {
  const labels = [...new Set(problems.map(labelOf))];
  const [first] = labels;
  if (!first) return undefined;
  return { label: labels.length === 1 ? first : plural(problems.length, "problem"), tone: "bad" };
}

export function ProblemLine({ cluster, problem }: { cluster: string; problem: Problem }) {
  const { reason, message, count, pod } = problem;
  const href = pod ? objectLink(cluster, "Pod", pod) : clusterLink(cluster, REASONS.get(reason)?.tab ?? "workloads");
  return (
    <p class="explanation bad">
      <a href={href}>{labelOf(problem)}</a>
      {count > 1 && ` (${plural(count, pod ? "Pod" : "time")})`}: {sentence(message)}
    </p>
  );
}

export function ProblemNotice({ cluster, problems }: { cluster: string; problems: Problem[] }) {
  return (
    problems.length > 0 && (
      <Notice tone="bad">
        {problems.map((problem) => (
          <ProblemLine cluster={cluster} problem={problem} />
        ))}
      </Notice>
    )
  );
}
