// `tests/lint/run` copies this file beside the installed packages.
import { readFileSync } from "node:fs";
import js from "@eslint/js";
import globals from "globals";

/** Lints each file between a prefix and a suffix, as the browser gets it. */
function wrapped(prefix, suffix = "") {
  const lines = prefix.split("\n").length - 1;
  return {
    preprocess: text => [prefix + text + suffix],
    postprocess: ([messages]) => messages.map(it => ({ ...it, line: it.line - lines })),
  };
}

// The scripts of the replay and the live view are joined, and share one scope.
const parts = ["model", "draw", "player"].map(name => `src/apps/web/page/${name}.js`);

export default [
  { ignores: parts },
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    rules: { "no-unused-vars": ["error", { varsIgnorePattern: "^_$" }] },
  },
  {
    files: ["src/apps/web/page/live.js"],
    processor: wrapped(parts.map(path => readFileSync(path, "utf8")).join("")),
  },
  // A test runs its script as the body of a function.
  { files: ["tests/system/**/*.js"], processor: wrapped("export default async function () {\n", "}") },
];
