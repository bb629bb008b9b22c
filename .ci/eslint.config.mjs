// .ci/lint chooses the files.

import js from "@eslint/js";
import globals from "globals";

const browser = ["server/crates/http/src/console/*.js"];

export default [
  js.configs.recommended,
  { ignores: browser, languageOptions: { globals: globals.node } },
  { files: browser, languageOptions: { globals: globals.browser } },
];
