// The ESLint settings of .ci/languages.
const js = require('@eslint/js');
const globals = require('globals');

module.exports = [
  js.configs.recommended,
  { files: ['**/*.{cjs,mjs}', 'sdk/node/**/*.js'], languageOptions: { globals: globals.node } },
  { files: ['**/*.js'], ignores: ['sdk/node/**'], languageOptions: { globals: globals.browser } },
];
