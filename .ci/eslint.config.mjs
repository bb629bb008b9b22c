// .ci/lint chooses the files.

import js from "@eslint/js";
import globals from "globals";
import typescript from "typescript-eslint";

const browser = ["server/crates/service/http/src/console/*.js"];

export default [
  js.configs.recommended,
  ...typescript.configs.recommended.map((config) => ({ ...config, files: ["**/*.ts"] })),
  { ignores: browser, languageOptions: { globals: globals.node } },
  { files: browser, languageOptions: { globals: globals.browser } },
];
