// Copies text to the clipboard or saves it as a file.

import { h } from "../core/dom";
import { IconButton } from "./controls";
import { toast, toastError } from "./toast";

const OBJECT_URL_LIFETIME_MS = 60_000;

export function Snippet({ label, text }: { label: string; text: string }) {
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    toast("Copied to the clipboard.");
  };
  return (
    <div class="snippet">
      <code>{text}</code>
      <IconButton icon="copy" label={`Copy ${label}`} onclick={() => void copy().catch(toastError)} />
    </div>
  );
}

export function saveFile(name: string, content: string | Blob): void {
  const link = document.createElement("a");
  link.download = name;
  link.href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), OBJECT_URL_LIFETIME_MS);
}
