// The cards that show the settings of an app's container, and its last crash.

import type { AppDetails } from "../api/deploy";
import { type Child, h } from "../core/dom";
import { formatDate, formatQuantity, parseQuantity, plural } from "../core/format";
import { Card, Notice } from "../ui/display";

/** Writes words as a shell and the deploy form read them. */
export function commandLine(words: string[]): string {
  const quote = (word: string) => (/^[\w./:=@,+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
  return words.map(quote).join(" ");
}

function describeCommand({ container }: AppDetails): Child {
  if (container.command.length > 0) return <code>{commandLine(container.command)}</code>;
  if (container.arguments.length === 0) return "That of the image";
  return ["The image's entrypoint, with ", <code>{commandLine(container.arguments)}</code>];
}

function describeMemory({ container: { memory, memoryLimit } }: AppDetails): string {
  const reservation = memory ? `${formatQuantity(memory)} reserved` : "None reserved";
  return `${reservation}, ${memoryLimit ? `at most ${formatQuantity(memoryLimit)}` : "no limit"}`;
}

function describeHealthCheck({ container, port }: AppDetails): Child {
  if (container.healthPath) return <code>{container.healthPath}</code>;
  if (container.healthCommand.length > 0) return <code>{commandLine(container.healthCommand)}</code>;
  return port === undefined ? "None" : "An open port";
}

export function ContainerCard({ app }: { app: AppDetails }) {
  const { cpu } = app.container;
  const entry = (term: string, value: Child, isWide = false) => (
    <div class={isWide && "wide"}>
      <dt class="hint">{term}</dt>
      <dd>{value}</dd>
    </div>
  );
  return (
    <Card title="Container">
      <dl class="card-body details">
        {entry("Command", describeCommand(app), true)}
        {entry("Memory", describeMemory(app))}
        {entry("CPUs", cpu ? `${parseQuantity(cpu).toLocaleString("en")} reserved` : "None reserved")}
        {entry("Health check", describeHealthCheck(app))}
        {entry("Port", app.port ?? "None")}
      </dl>
    </Card>
  );
}

/** Renders nothing unless a present Pod has been restarted. */
export function CrashCard({ app: { crash } }: { app: AppDetails }) {
  if (!crash) return undefined;
  const time = crash.exitedAt ? ` (${formatDate(crash.exitedAt)})` : "";
  return (
    <Card title="Last crash" description={`Pod ${crash.pod}`}>
      <div class="card-body">
        <Notice tone="warning">
          The container {crash.cause}
          {time}. The app has had {plural(crash.restarts, "restart")}.
        </Notice>
      </div>
      {crash.log && (
        <div class="log short" role="log" aria-label="Log before the crash" tabindex="0">
          {crash.log}
        </div>
      )}
    </Card>
  );
}
