// A modal form. The native dialog element traps focus, handles Escape and restores focus when it closes.

import { Action } from "../core/action";
import { type View, h, redraw } from "../core/dom";
import { Button, Form } from "./controls";
import { ErrorNotice } from "./display";
import { toastError } from "./toast";

interface DialogOptions {
  title: string;
  description: string;
  fields?: View;
  submitLabel: string;
  destructive?: boolean;
  canSubmit?: () => boolean;
  /** The dialog closes if this succeeds, and shows the error otherwise. */
  submit: () => Promise<unknown>;
}

let current: View | undefined;
let nextId = 0;

export function DialogRegion() {
  return current?.();
}

export function closeDialog(): void {
  const dialog = document.querySelector("dialog");
  dialog?.close();
  // The browser cannot restore focus if a live update has removed the button that opened the dialog.
  if (dialog && (document.activeElement === document.body || dialog.contains(document.activeElement))) {
    document.querySelector("main")?.focus({ preventScroll: true });
  }
  current = undefined;
  redraw();
}

export function openDialog(options: DialogOptions): void {
  const id = nextId++;
  const action = new Action();
  const close = () => {
    if (current === view) closeDialog();
  };
  const submit = async () => {
    if (options.canSubmit?.() === false) return;
    try {
      await options.submit();
      close();
    } catch (error) {
      if (current === view) throw error;
      // The user closed the dialog while the request was in flight.
      toastError(error);
    }
  };
  const showModal = (element: HTMLElement, created: boolean) => {
    if (created) (element as HTMLDialogElement).showModal();
  };
  const view: View = () => (
    <dialog
      key={id}
      aria-labelledby="dialog-title"
      aria-describedby="dialog-description"
      onclose={close}
      afterRender={showModal}
    >
      <Form onSubmit={() => action.run(submit)}>
        <header>
          <h2 id="dialog-title">{options.title}</h2>
          <p id="dialog-description" class="muted">
            {options.description}
          </p>
        </header>
        {options.fields?.()}
        <ErrorNotice error={action.error} />
        <footer class="row end">
          <Button onclick={close}>Cancel</Button>
          <Button
            type="submit"
            variant={options.destructive ? "danger" : "primary"}
            busy={action.busy}
            aria-disabled={action.busy || options.canSubmit?.() === false}
          >
            {options.submitLabel}
          </Button>
        </footer>
      </Form>
    </dialog>
  );
  current = view;
}
