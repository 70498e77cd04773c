// Reports the outcome of an action. Errors stay until the user dismisses them.

import { toError } from "../core/action";
import { h, redraw } from "../core/dom";
import { sentence } from "../core/format";
import { IconButton } from "./controls";
import { Icon } from "./icon";

const DISPLAY_MS = 4000;

let current: { message: string; failed: boolean } | undefined;
let timer: number | undefined;

function show(next?: typeof current): void {
  clearTimeout(timer);
  current = next;
  redraw();
}

export function toast(message: string): void {
  show({ message, failed: false });
  timer = setTimeout(() => show(), DISPLAY_MS);
}

/** Shows a message that the user may have to copy. */
export function toastUntilDismissed(message: string): void {
  show({ message, failed: false });
}

export function toastError(error: unknown): void {
  show({ message: sentence(toError(error).message), failed: true });
}

export function ToastRegion() {
  return (
    <div aria-live="polite">
      {current && (
        <div class="toast">
          <Icon name={current.failed ? "alert" : "check"} />
          <span>{current.message}</span>
          <IconButton icon="close" label="Dismiss" onclick={() => show()} />
        </div>
      )}
    </div>
  );
}
