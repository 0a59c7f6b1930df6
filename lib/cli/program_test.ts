import assert from "node:assert/strict";
import { command, entry, exactly, flag, group, UsageError } from "./command.ts";
import { complete, completionLines } from "./completion.ts";
import { execute, type Output, type Program } from "./program.ts";

/** Returns a program that records the arguments of its commands. */
function fixture(): {
  program: Program<string[]>;
  calls: unknown[];
  output: Output & { text: { out: string; err: string } };
} {
  const calls: unknown[] = [];
  const text = { out: "", err: "" };
  const add = command({
    summary: "Add a thing",
    args: exactly("<name>"),
    flags: {
      size: flag.int("its size", { short: "s" }),
      kind: flag.string("its kind", { choices: ["big", "small"] }),
    },
    run: async (flags, nodes: string[], args) => void calls.push({ flags, nodes, args }),
    complete: async (nodes, args) => [...nodes, ...args, "apple"].map((value) => ({ value })),
  });
  const fail = command({
    summary: "Fail",
    run: async (_flags, _session: string[]) => {
      throw new Error("Cannot do it: it is broken");
    },
  });
  const misuse = command({
    summary: "Fail as misused",
    run: async (_flags, _session: string[]) => {
      throw new UsageError('command "misuse" is not supported with multiple nodes');
    },
  });
  return {
    calls,
    output: {
      text,
      out: (data) => void (text.out += data),
      err: (data) => void (text.err += data),
    },
    program: {
      name: "prog",
      description: "A program",
      globals: { nodes: flag.list("target nodes", { short: "n" }) },
      commands: [
        {
          names: ["thing", "t"],
          load: () =>
            Promise.resolve(group({
              summary: "Manage things",
              flags: { state: flag.string("state directory", { fallback: "/state" }) },
              children: [entry(["add", "new"], add)],
            })),
        },
        entry(["fail"], fail),
        entry(["misuse"], misuse),
        { names: ["secret"], hidden: true, load: () => Promise.resolve(fail) },
      ],
      session: ({ flags }) => [...flags.nodes as string[]],
      completeFlag: async (nodes, name) =>
        name === "nodes" ? [...nodes, "n1", "n2", "m\n"].map((value) => ({ value })) : undefined,
    },
  };
}

Deno.test("execute() passes flags of all levels to the command, in any position", async () => {
  const { program, calls, output } = fixture();
  const tokens = ["-n", "a", "thing", "--state=/s", "add", "--size", "3", "x", "--nodes", "b,c"];
  assert.equal(await execute(program, tokens, output), 0);
  assert.deepEqual(calls, [{
    flags: { nodes: ["a", "b", "c"], state: "/s", size: 3, kind: "" },
    nodes: ["a", "b", "c"],
    args: ["x"],
  }]);
  assert.deepEqual(output.text, { out: "", err: "" });
});

Deno.test("execute() accepts flags of a command before its name", async () => {
  const { program, calls, output } = fixture();
  const tokens = ["--size", "3", "--state", "/s", "-n", "a", "thing", "--kind", "big", "add", "x"];
  assert.equal(await execute(program, tokens, output), 0);
  assert.deepEqual(calls, [{
    flags: { nodes: ["a"], state: "/s", size: 3, kind: "big" },
    nodes: ["a"],
    args: ["x"],
  }]);
});

Deno.test("execute() finds commands by their aliases", async () => {
  const { program, calls, output } = fixture();
  assert.equal(await execute(program, ["t", "new", "x"], output), 0);
  assert.equal(calls.length, 1);
});

Deno.test("execute() prints an error without the usage and returns 1", async () => {
  const { program, output } = fixture();
  assert.equal(await execute(program, ["fail"], output), 1);
  assert.deepEqual(output.text, { out: "", err: "Cannot do it: it is broken\n" });
});

Deno.test("execute() prints the path and the cause of a filesystem error", async () => {
  const { program, output } = fixture();
  const path = await Deno.makeTempDir();
  const session = (): never => Deno.mkdirSync(path) as never;
  assert.equal(await execute({ ...program, session }, ["fail"], output), 1);
  assert.equal(output.text.err, `Cannot use "${path}": file exists\n`);
  await Deno.remove(path);
});

Deno.test("execute() prints the error of a node unchanged", async () => {
  const { program, output } = fixture();
  const message = "rpc error: code = Unknown desc = File exists (os error 17): mkdir '/Var'";
  const session = (): never => {
    throw new Error(message);
  };
  assert.equal(await execute({ ...program, session }, ["fail"], output), 1);
  assert.equal(output.text.err, `${message}\n`);
});

Deno.test("execute() prints a usage error unchanged, and how to get help on the next line", async () => {
  const { program, output } = fixture();
  assert.equal(await execute(program, ["misuse"], output), 1);
  assert.equal(
    output.text.err,
    'command "misuse" is not supported with multiple nodes\nSee "prog misuse --help".\n',
  );
  assert.equal(output.text.out, "");
});

Deno.test("execute() suggests a similar command for an unknown one", async () => {
  for (
    const [words, want] of [
      [
        ["thnig"],
        'unknown command "thnig" for "prog", did you mean "thing"?\nSee "prog --help".\n',
      ],
      [["thing", "zzz"], 'unknown command "zzz" for "prog thing"\nSee "prog thing --help".\n'],
      [["--thing"], 'unknown flag: --thing, did you mean "prog thing"?\nSee "prog --help".\n'],
      [["thing", "add", "x", "--sze", "1"], /^unknown flag: --sze, did you mean "--size"\?\nSee /],
    ] as const
  ) {
    const { program, output } = fixture();
    assert.equal(await execute(program, words, output), 1);
    if (typeof want === "string") assert.equal(output.text.err, want);
    else assert.match(output.text.err, want);
  }
});

Deno.test("execute() prints help for a group, for --help and for help <command>", async () => {
  for (const tokens of [["thing"], ["thing", "--help"], ["help", "thing"]]) {
    const { program, output } = fixture();
    assert.equal(await execute(program, tokens, output), 0);
    assert.equal(
      output.text.out,
      `Manage things

Usage:
  prog thing [command]

Aliases:
  thing, t

Available Commands:
  add Add a thing

Flags:
  -h, --help           help for thing
      --state string   state directory (default "/state")

Global Flags:
  -n, --nodes strings   target nodes

Use "prog thing [command] --help" for more information about a command.
`,
    );
  }
});

Deno.test("execute() lists a command with a summary without loading it", async () => {
  const { program, output } = fixture();
  let loaded = 0;
  const load = () => Promise.resolve((loaded++, command({ run: async () => {} })));
  const commands = [{ names: ["slow"] as const, summary: "Take long", load }];
  assert.equal(await execute({ ...program, commands }, ["--help"], output), 0);
  assert.match(output.text.out, /\n {2}slow Take long\n/);
  assert.equal(loaded, 0);
  output.text.out = "";
  assert.equal(await execute({ ...program, commands }, ["slow", "--help"], output), 0);
  assert.match(output.text.out, /^Take long\n/);
});

Deno.test("execute() reports an error of closing the session only after a successful command", async () => {
  const { program, output } = fixture();
  const close = (): void => {
    throw new Error("1 error occurred");
  };
  assert.equal(await execute({ ...program, close }, ["t", "add", "x"], output), 1);
  assert.equal(output.text.err, "1 error occurred\n");
  output.text.err = "";
  assert.equal(await execute({ ...program, close }, ["fail"], output), 1);
  assert.equal(output.text.err, "Cannot do it: it is broken\n");
});

for (
  const [words, want] of [
    [[""], "thing\tManage things\nfail\tFail\nmisuse\tFail as misused\n:none\n"],
    [["th"], "thing\tManage things\n:none\n"],
    [["thing", ""], "add\tAdd a thing\n:none\n"],
    [
      ["thing", "add", "--"],
      "--nodes\ttarget nodes\n--state\tstate directory\n--size\tits size\n--kind\tits kind\n--help\tshow help\n:none\n",
    ],
    [["thing", "add", "--kind", ""], "big\nsmall\n:none\n"],
    [["thing", "add", "--kind", "s"], "small\n:none\n"],
    [["--nodes", "n1", "thing", "add", ""], "n1\napple\n:none\n"],
    [["thing", "--state", ""], ":files\n"],
    [["nonsense", ""], ":none\n"],
    [["help", "thing", ""], "add\tAdd a thing\n:none\n"],
    [["thing", "add", "-n", ""], "n1\nn2\n:none\n"],
    [["--nodes", "n1,n"], "n1,n2\n:none\n"],
    [["--nodes=n2"], "--nodes=n2\n:none\n"],
    [["thing", "add", "--kind=s"], "--kind=small\n:none\n"],
  ] as const
) {
  Deno.test(`complete() returns the candidates for "${words.join(" ")}"`, async () => {
    assert.equal(completionLines(await complete(fixture().program, words)), want);
  });
}
