// The entry point of `/assets/xterm.js` and `/assets/xterm.css`, which only the terminal loads.

import "@xterm/xterm/css/xterm.css";

export { FitAddon } from "@xterm/addon-fit";
export { Terminal } from "@xterm/xterm";
