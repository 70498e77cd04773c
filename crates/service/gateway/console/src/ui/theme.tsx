// Lets the user override the system's light or dark colour scheme.

import { h } from "../core/dom";
import { preferences } from "../core/storage";
import { Segmented } from "./controls";

const { dataset } = document.documentElement;

export function restoreTheme(): void {
  dataset.theme = preferences.get("theme") ?? "System";
}

export function ThemePicker() {
  const choose = (theme: string) => {
    dataset.theme = theme;
    preferences.set("theme", theme);
  };
  return (
    <Segmented label="Theme" options={["System", "Light", "Dark"]} value={dataset.theme ?? ""} onChange={choose} />
  );
}
