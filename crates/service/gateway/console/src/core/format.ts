// Formats numbers, sizes and times for display.

const numbers = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const dates = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const times = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

export function formatNumber(value: number): string {
  return numbers.format(value);
}

export function formatDate(time: string | number): string {
  const date = new Date(time);
  return Number.isNaN(date.getTime()) ? "–" : dates.format(date);
}

/** Includes the seconds, for a time that the user may enter again. */
export function formatTime(time: string | number): string {
  return times.format(new Date(time));
}

export function plural(count: number, noun: string): string {
  return `${formatNumber(count)} ${noun}${count === 1 ? "" : "s"}`;
}

export function formatBytes(bytes: number): string {
  for (const unit of ["B", "KiB", "MiB", "GiB"]) {
    if (bytes < 1024) return `${formatNumber(bytes)} ${unit}`;
    bytes /= 1024;
  }
  return `${formatNumber(bytes)} TiB`;
}

/** Formats a Kubernetes quantity of bytes, such as `524288Ki`. Other notations are returned unchanged. */
export function formatQuantity(quantity = "–"): string {
  const match = /^(\d+)(?:([KMGT])i)?$/.exec(quantity);
  return match ? formatBytes(Number(match[1]) * 1024 ** " KMGT".indexOf(match[2] ?? " ")) : quantity;
}

const DECIMAL_EXPONENTS = new Map(Object.entries({ n: -9, u: -6, m: -3, k: 3, M: 6, G: 9, T: 12 }));

/** Converts a Kubernetes quantity, such as `250m` or `64Mi`, to a number. */
export function parseQuantity(quantity: string): number {
  const [, digits, prefix = "", binary] = /^(.*?)(?:([numkKMGT])(i)?)?$/.exec(quantity) ?? [];
  const factor = binary ? 1024 ** " KMGT".indexOf(prefix) : 10 ** (DECIMAL_EXPONENTS.get(prefix) ?? 0);
  return Number(digits) * factor;
}

export function formatAge(time: string): string {
  const seconds = Math.max(0, (Date.now() - Date.parse(time)) / 1000);
  if (seconds < 60) return `${Math.floor(seconds)}s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)}m`;
  return seconds < 86_400 ? `${Math.floor(seconds / 3600)}h` : `${Math.floor(seconds / 86_400)}d`;
}

/** A condition or an Event has one text for all interfaces, in which `(CLI: …)` marks the commands and flags. */
export function withoutCliHints(message: string): string {
  return message.replaceAll(/ [(]CLI: [^()]*[)]/g, "");
}

/** Capitalizes and punctuates a server message. A leading identifier such as `spec.nodes` is left unchanged. */
export function sentence(message: string): string {
  const text = withoutCliHints(message).replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase());
  return /(^|[.!?])$/.test(text) ? text : `${text}.`;
}

/** Converts `WinnerSelected` or `winner_selected` to `Winner selected`. */
export function toWords(name: string): string {
  const words = name
    .replace(/([a-z\d])([A-Z])/g, "$1 $2")
    .replace(/ [A-Z](?=[a-z])/g, (initial) => initial.toLowerCase())
    .replaceAll("_", " ");
  return words.charAt(0).toUpperCase() + words.slice(1);
}

export function formatDuration(milliseconds: number): string {
  if (milliseconds < 1000) return `${milliseconds} ms`;
  const seconds = milliseconds / 1000;
  if (seconds < 120) return `${formatNumber(seconds)} s`;
  return seconds < 7200 ? `${formatNumber(seconds / 60)} min` : `${formatNumber(seconds / 3600)} h`;
}
