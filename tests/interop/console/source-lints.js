// The ESLint configuration for the web console's sources.

import { defineConfig } from "eslint/config";
import tseslint from "typescript-eslint";

const HTML_SINKS = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"];

export default defineConfig({
  files: ["**/*.{ts,tsx}"],
  extends: [tseslint.configs.recommendedTypeChecked],
  languageOptions: { parserOptions: { projectService: true, tsconfigRootDir: import.meta.dirname } },
  rules: {
    eqeqeq: "error",
    "no-control-regex": "error",
    "no-eval": "error",
    "no-restricted-properties": ["error", ...HTML_SINKS.map((property) => ({ property, message: "Use JSX." }))],
    "no-restricted-syntax": [
      "error",
      { selector: "JSXAttribute[name.name='style']", message: "The CSP blocks inline styles. Use a class." },
    ],
  },
});
