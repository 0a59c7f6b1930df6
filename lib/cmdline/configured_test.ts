import assert from "node:assert/strict";
import {
  argumentOrigins,
  configuredArguments,
  isSameEffect,
  slotArguments,
  withConfigured,
} from "./configured.ts";
import { defaultArguments } from "./mod.ts";

const DEFAULTS = defaultArguments({ platform: "metal" });
const CONSOLES = "console=tty0 console=ttyS0";

/** Returns the options of the boot entry that an upgrade writes. */
function upgrade(options: readonly string[], configured: string): string[] {
  const slot = slotArguments(options, [configured]);
  return [...defaultArguments(slot), ...slot.extra].join(" ").split(" ");
}

/** Each case has the arguments of a disk, and then each configuration with its result. */
const CASES: Readonly<Record<string, readonly [string, ...[string, string][]]>> = {
  "keeps the arguments of boot media": ["ip=dhcp", ["a", "ip=dhcp | a"], ["", "ip=dhcp |"]],
  "replaces a changed value": ["", ["a=1", "| a=1"], ["a=2", "| a=2"]],
  "overrides a value of unknown origin": ["a=1", ["a=2", "a=1 | a=2"], ["", "a=1 |"]],
  "repeats an argument that was overridden": ["a=1 a=2", ["a=1", "a=1 a=2 | a=1"]],
  "keeps repeated keys": ["", ["a=1 a=2 a=1", "| a=1 a=2 a=1"], ["a=2", "| a=2"]],
  "keeps an argument that both the media and the configuration name": [
    "ip=a ip=b c=1",
    ["d ip=a c=1", "ip=a ip=b c=1 | d"],
    ["", "ip=a ip=b c=1 |"],
  ],
  "keeps a number of huge pages with its size": [
    "hugepagesz=1G hugepages=4",
    ["hugepagesz=2M hugepages=4", "hugepagesz=1G hugepages=4 | hugepagesz=2M hugepages=4"],
  ],
  "doesn't repeat a default": ["", ["panic=10", "|"], ["panic=5", "| panic=5"]],
  "restores a default that the media override": ["pti=auto", ["pti=on", "pti=auto | pti=on"]],
  "replaces the consoles while the configuration has one": [
    CONSOLES,
    ["console=ttyS0", "talos.args.replaced=tty0 talos.args.replaced=ttyS0 | console=ttyS0"],
    [CONSOLES, `${CONSOLES} |`],
    ["", `${CONSOLES} |`],
  ],
  "drops copies of a console": ["console=a console=b console=b", ["", "console=a console=b |"]],
  "restores the platform": ["", ["talos.platform=aws", "| talos.platform=aws"], ["", "|"]],
  "keeps quotes": ["", ['"a=b c"', '| a="b c"'], ["", "|"]],
  "leaves out what doesn't belong on the command line": [
    "",
    ["-console talos.config=http://h/ talos.board=x talos.args.configured a", "| a"],
  ],
};

for (const [title, [media, ...changes]] of Object.entries(CASES)) {
  Deno.test(`slotArguments() ${title}`, () => {
    let options = [...DEFAULTS, media];
    for (const [configured, expected] of changes) {
      options = upgrade(options, configured);
      const wanted = [...DEFAULTS, expected.replace("|", "talos.args.configured")];
      assert.equal(options.join(" "), wanted.join(" "));
      // Neither another upgrade nor another plan finds anything to change.
      assert.deepEqual(upgrade(options, configured), options);
      const { inherited, added } = argumentOrigins(options);
      assert.deepEqual(withConfigured(inherited, configuredArguments([configured])).added, added);
    }
  });
}

Deno.test("isSameEffect() ignores the order only of different keys", () => {
  assert.ok(isSameEffect(["a=1", "b"], ["b", "a=1"]));
  assert.ok(!isSameEffect(["console=a", "console=b"], ["console=b", "console=a"]));
});
