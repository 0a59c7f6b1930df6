import assert from "node:assert/strict";
import { flag, UsageError } from "./command.ts";
import { didYouMean, oneOf, parse } from "./parse.ts";

const FLAGS = {
  follow: flag.boolean("follow", { short: "f" }),
  wait: flag.boolean("wait", { fallback: true }),
  noReboot: flag.boolean("on reboot", { hidden: true }),
  tail: flag.int("lines", { fallback: -1 }),
  nodes: flag.list("nodes", { short: "n" }),
  mode: flag.string("mode", { short: "m", choices: ["metal", "cloud"] }),
};
const ANY = { usage: "", min: 0, max: Infinity };

function read(...tokens: string[]): ReturnType<typeof parse> {
  return parse(tokens, FLAGS, ANY);
}

Deno.test("parse() returns defaults for missing flags", () => {
  const { flags, args, given } = read();
  assert.deepEqual(flags, {
    follow: false,
    wait: true,
    noReboot: false,
    tail: -1,
    nodes: [],
    mode: "",
  });
  assert.deepEqual(args, []);
  assert.equal(given.size, 0);
});

Deno.test("parse() accepts flags before, between and after arguments", () => {
  const { flags, args } = read("a", "--tail", "5", "b", "-f", "-n", "x,y", "--nodes=z", "c");
  assert.deepEqual(args, ["a", "b", "c"]);
  assert.equal(flags.tail, 5);
  assert.equal(flags.follow, true);
  assert.deepEqual(flags.nodes, ["x", "y", "z"]);
});

Deno.test("parse() accepts booleans with a value", () => {
  assert.equal(read("--wait=false").flags.wait, false);
  assert.equal(read("--wait=0").flags.wait, false);
  assert.equal(read("--follow=true").flags.follow, true);
  assert.throws(() => read("--wait=perhaps"), /invalid argument for flag --wait/);
});

Deno.test("parse() accepts a boolean that is repeated with the same value", () => {
  assert.equal(read("--wait=false", "--wait=0").flags.wait, false);
  assert.equal(read("-f", "--follow=true", "-f").flags.follow, true);
});

Deno.test("parse() returns undefined for a missing boolean without default", () => {
  const flags = { wait: flag.undecided("wait", "true on a terminal") };
  const wait = (...tokens: string[]) => parse(tokens, flags, ANY).flags["wait"];
  assert.deepEqual([wait(), wait("--wait"), wait("--wait=false")], [undefined, true, false]);
});

Deno.test("parse() accepts a flag value that looks like a flag", () => {
  assert.deepEqual(read("--nodes", "--wait=false").flags.nodes, ["--wait=false"]);
});

Deno.test("parse() accepts combined short flags and a value attached to a short flag", () => {
  const { flags } = read("-fnx", "-mmetal");
  assert.deepEqual([flags.follow, flags.nodes, flags.mode], [true, ["x"], "metal"]);
});

Deno.test("parse() accepts = after combined short flags", () => {
  const { flags } = read("-fn=x", "-fm=metal");
  assert.deepEqual([flags.follow, flags.nodes, flags.mode], [true, ["x"], "metal"]);
  const short = { ...FLAGS, wait: flag.boolean("wait", { short: "w", fallback: true }) };
  const { flags: { follow, wait } } = parse(["-fw=false"], short, ANY);
  assert.deepEqual([follow, wait], [true, false]);
  assert.throws(
    () => parse(["-w=false", "-fw"], short, ANY),
    /--wait is set to both true and false/,
  );
});

Deno.test("parse() accepts = between a short flag and its value", () => {
  const { flags, given } = read("-n=x,y", "-f=false", "-n", "-f=true");
  assert.deepEqual([flags.nodes, flags.follow], [["x", "y", "-f=true"], false]);
  assert.ok(given.has("follow"));
  assert.throws(() => read("-f=perhaps"), /invalid argument for flag --follow/);
});

Deno.test("parse() treats everything after -- as arguments", () => {
  const { args, flags } = read("--", "-f", "--wait=false");
  assert.deepEqual(args, ["-f", "--wait=false"]);
  assert.equal(flags.wait, true);
});

Deno.test("parse() accepts a flag whose name starts with no-", () => {
  assert.equal(read("--no-reboot").flags.noReboot, true);
});

Deno.test("parse() accepts empty values with allowsEmpty", () => {
  const disk = flag.string("disk", { fallback: "sda", allowsEmpty: true });
  const { flags, args } = parse(["--disk=", ""], { disk }, { ...ANY, allowsEmpty: true });
  assert.deepEqual([flags.disk, args], ["", [""]]);
});

Deno.test("parse() accepts a negative number as a value", () => {
  assert.equal(read("--tail", "-1").flags.tail, -1);
});

for (
  const [tokens, want] of [
    [["--folow"], /^unknown flag: --folow, did you mean "--follow"\?$/],
    [["--xyz=1"], /^unknown flag: --xyz$/],
    [["--tail", "1", "--tail=2"], /^flag --tail can only be given once$/],
    [["-m", "metal", "--mode", "cloud"], /^flag --mode can only be/],
    [["-fmmetal", "-m=metal"], /^flag --mode can only be/],
    [["--wait=false", "--wait"], /^flag --wait is set to both true and false$/],
    [["--wait", "--wait=false"], /^flag --wait is set to both true and false$/],
    [["-f=false", "--follow=true"], /^flag --follow is set to both true and false$/],
    [["--no-reboot", "--no-reboot=0"], /^flag --no-reboot is set to both true and false$/],
    [["--mode="], /^--mode is empty: give it a value, or omit it$/],
    [["--mode", ""], /^--mode is empty/],
    [["--tail", " "], /^--tail is empty/],
    [["-n="], /^--nodes is empty/],
    [["-n", ","], /^--nodes is empty/],
    [["-n", "a", "-fn", ""], /^--nodes is empty/],
    [["a", ""], /^argument 2 is empty/],
    [["-x"], /^unknown shorthand flag: 'x' in -x$/],
    [["--tail"], /^flag needs an argument: --tail$/],
    [["--tail", "many"], /^invalid argument for flag --tail: "many" is not an integer$/],
    [["-m", "moon"], /^invalid argument for flag --mode: "moon" is not one of metal, cloud$/],
    [["-m", "metla"], /is not one of metal, cloud, did you mean "metal"\?$/],
  ] as const
) {
  Deno.test(`parse() rejects ${tokens.join(" ")}`, () => {
    assert.throws(() => read(...tokens), (error: unknown) => {
      assert.ok(error instanceof UsageError);
      assert.match(error.message, want);
      return true;
    });
  });
}

for (
  const [count, min, max, want] of [
    [0, 1, 1, "accepts 1 arg(s), received 0: <id>"],
    [2, 1, 1, "accepts 1 arg(s), received 2: <id>"],
    [0, 1, 2, "requires at least 1 arg(s), only received 0: <id>"],
    [3, 0, 2, "accepts at most 2 arg(s), received 3: <id>"],
  ] as const
) {
  Deno.test(`parse() checks the number of arguments: ${want}`, () => {
    const tokens = Array.from({ length: count }, () => "x");
    assert.throws(() => parse(tokens, {}, { usage: "<id>", min, max }), { message: want });
  });
}

Deno.test("parse() explains how to write the value of a boolean flag", () => {
  const flags = { graceful: flag.boolean("graceful") };
  assert.throws(() => parse(["--graceful", "false"], flags, { usage: "", min: 0, max: 0 }), {
    message: 'accepts 0 arg(s), received 1, did you mean "--graceful=false"?',
  });
});

Deno.test("parse() checks required flags unless help is requested", () => {
  const flags = {
    key: flag.string("key", { required: true }),
    ca: flag.string("ca", { required: true }),
  };
  assert.throws(() => parse(["--ca", "x"], flags, ANY), {
    message: 'required flag(s) "key" not set',
  });
  assert.throws(() => parse([], flags, ANY), { message: 'required flag(s) "ca", "key" not set' });
  assert.equal(parse(["-h"], flags, ANY).help, true);
});

Deno.test("didYouMean() suggests the most similar name, if there is one", () => {
  const names = ["memory", "version", "service", "m"];
  assert.equal(didYouMean("versoin", names), ', did you mean "version"?');
  assert.equal(didYouMean("me", names), ', did you mean "memory"?');
  assert.equal(didYouMean("x", names), "");
  assert.equal(didYouMean("zzzzzz", names), "");
});

Deno.test("oneOf() lists all choices for an unknown value, and suggests the closest one", () => {
  const actions = ["start", "stop"] as const;
  assert.equal(oneOf("action", "stop", actions), "stop");
  assert.throws(() => oneOf("action", "strat", actions), {
    name: "UsageError",
    message: 'unknown action "strat" (use start, stop), did you mean "start"?',
  });
  assert.throws(() => oneOf("action", "delete", actions), {
    message: 'unknown action "delete" (use start, stop)',
  });
});
