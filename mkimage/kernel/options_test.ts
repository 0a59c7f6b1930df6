import assert from "node:assert/strict";
import { requireOptions } from "./options.ts";

const FRAGMENT = '# CONFIG_X=y is a comment\nCONFIG_A=y\nCONFIG_B="b"\n# CONFIG_C is not set\n';

Deno.test("requireOptions() accepts more options, and a missing one that should be off", () => {
  requireOptions(FRAGMENT, 'CONFIG_A=y\nCONFIG_B="b"\nCONFIG_D=y\n');
});

Deno.test("requireOptions() names each option that was dropped, changed or selected", () => {
  assert.throws(
    () => requireOptions(FRAGMENT, 'CONFIG_B=""\nCONFIG_C=y\n'),
    /: CONFIG_A is n instead of y, CONFIG_B is "" instead of "b", CONFIG_C is y instead of n;/,
  );
});
