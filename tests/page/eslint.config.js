// Run from the top of the repository, as scripts/page.sh does.
import js from "@eslint/js";
import globals from "globals";

const markup = ["innerHTML", "outerHTML", "insertAdjacentHTML"].map((property) => ({ property, message: "insert text as text" }));

export default [
  js.configs.recommended,
  { files: ["src/page/web/*.js", "scripts/book/**/*.js"], languageOptions: { globals: globals.browser }, rules: { "no-restricted-properties": ["error", ...markup] } },
  { files: ["tests/page/*.js"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  { files: ["scripts/compat/matrix/grpc-js/*.js"], languageOptions: { globals: globals.node } },
];
