// Decorative line icons on a 16 by 16 grid.

import { h } from "../core/dom";

const CIRCLE = "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5";

const PATHS = {
  alert: `${CIRCLE}M8 5v3.5M8 11v.01`,
  box: "M8 1.75 13.5 4.8v6.4L8 14.25 2.5 11.2V4.8zM2.5 4.8 8 8l5.5-3.2M8 8v6.25",
  check: "m3 8.5 3.25 3.25L13 4.5",
  chevron: "m4.5 6.5 3.5 3.5 3.5-3.5",
  clock: `${CIRCLE}M8 4.75V8l2.25 1.5`,
  close: "m4 4 8 8M12 4l-8 8",
  copy: "M5.75 5.75h8v8h-8zM10.25 3.5V2.25h-8v8H3.5",
  download: "M8 2v8M4.75 7 8 10.25 11.25 7M2.75 13.5h10.5",
  file: "M3.5 1.75H9l3.5 3.5v9h-9zM6 8h4M6 11h4",
  key: "M5 8a3 3 0 1 0 0 6 3 3 0 0 0 0-6M7.2 8.8 13.5 2.5M11.5 4.5l2 2",
  pause: "M5.5 3.5v9M10.5 3.5v9",
  play: "M4.5 3v10L13 8z",
  plus: "M8 3v10M3 8h10",
  server: "M2 2.5h12V7H2zM2 9h12v4.5H2zM4.5 4.75h.01M4.5 11.25h.01",
  terminal: "m3 4.5 3.5 3.5L3 11.5M8.5 12H13",
  trash: "M2.75 4.5h10.5M6 4.5V2.25h4V4.5M4 4.5l.6 9.25h6.8L12 4.5",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
