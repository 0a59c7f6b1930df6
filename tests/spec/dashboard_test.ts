/**
 * Tests the dashboard in a terminal. tmux returns the content of the screen.
 *
 * @module
 */
import assert from "node:assert/strict";
import { testUnless } from "$ffi/testing/skip.ts";
import {
  targetNodes,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { machine, testRoutes } from "../../cmd/talosctl/testing/machine.ts";
import { Home, TALOSCTL } from "./spec.ts";

/** Timeout for output on a slow machine. */
const TIMEOUT_MS = 60_000;

async function run(program: string, args: string[]): Promise<string> {
  const { success, stdout, stderr } = await new Deno.Command(program, { args }).output();
  if (!success) throw new Error(new TextDecoder().decode(stderr));
  return new TextDecoder().decode(stdout);
}

async function hasTmux(): Promise<boolean> {
  try {
    await run("tmux", ["-V"]);
    return true;
  } catch {
    return false;
  }
}

/** A terminal with 80 × 24 characters that runs one command. */
class Terminal implements AsyncDisposable {
  private constructor(readonly socket: string) {}

  static async open(folder: string, command: string): Promise<Terminal> {
    const terminal = new Terminal(`${folder}/tmux.sock`);
    await terminal.#tmux("-f", "/dev/null", "new-session", "-d", "-x", "80", "-y", "24", command);
    await terminal.#tmux("set-option", "-g", "remain-on-exit", "on");
    return terminal;
  }

  async press(...keys: string[]): Promise<void> {
    await this.#tmux("send-keys", ...keys);
  }

  /** Returns the screen as soon as it matches `pattern`. */
  async shows(pattern: RegExp): Promise<string> {
    const deadline = Date.now() + TIMEOUT_MS;
    let screen = "";
    while (Date.now() < deadline) {
      screen = await this.#tmux("capture-pane", "-p");
      if (pattern.test(screen)) return screen;
      await new Promise((resolve) => setTimeout(resolve, 100));
    }
    assert.fail(`the terminal never showed ${pattern} but:\n${screen}`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#tmux("kill-server").catch(() => {});
  }

  #tmux(...args: string[]): Promise<string> {
    return run("tmux", ["-S", this.socket, ...args]);
  }
}

const missing = await hasTmux() ? undefined : "needs tmux";

testUnless(
  missing,
  "talosctl dashboard shows nodes, switches between them and restores the terminal",
  async () => {
    const pki = await testPki();
    await using node = await TestNode.start(pki, testRoutes);
    await using home = await Home.make();
    const target = { endpoints: [node.endpoint], nodes: ["10.0.0.1", "10.0.0.9"] };
    await Deno.writeTextFile(home.at("c"), testTalosconfig(pki, target));
    const command = `${TALOSCTL.join(" ")} --talosconfig ${home.at("c")} ` +
      "dashboard -d 200ms; echo ended with $?; sleep 600";
    await using terminal = await Terminal.open(home.path, command);
    const first = await terminal.shows(/^ NODE .* PROBLEM\n[^]*deno run machined/);
    assert.match(first, /\n {2}10\.0\.0\.1 {3}10\.0\.0\.9\n/);
    assert.match(first, /MEMORY {4}\[\|+ +\] 940 MB of 8\.3 GB/);
    assert.match(first, /\n +PID S {2}THR/);
    assert.match(first, /q quit\n$/);
    await terminal.press("l");
    await terminal.shows(/FAULT +no route to host/);
    await terminal.press("Left");
    await terminal.shows(/deno run machined/);
    await terminal.press("q");
    const after = await terminal.shows(/ended with 0/);
    assert.ok(!after.includes("deno run machined"), after);
  },
);

Deno.test("talosctl dashboard shows a node while another one hangs", async () => {
  const pki = await testPki();
  await using node = await TestNode.start(pki, (router) =>
    testRoutes(router, {
      version: (request, context) =>
        targetNodes(context.requestHeader).includes("10.0.0.2")
          ? new Promise(() => {})
          : machine.version!(request, context),
    }));
  await using home = await Home.make();
  const target = { endpoints: [node.endpoint], nodes: ["10.0.0.1", "10.0.0.2"] };
  await Deno.writeTextFile(home.at("c"), testTalosconfig(pki, target));
  const shown = Promise.withResolvers<string>();
  const screen = () => ({
    draw: () => {},
    paint: (lines: readonly string[]) => {
      const text = lines.join("\n");
      if (text.includes("v0.1.0")) shown.resolve("q");
    },
    size: () => ({ columns: 80, rows: 24 }),
    key: () => shown.promise,
    [Symbol.asyncDispose]: () => Promise.resolve(),
  });
  const run = await home.run(["dashboard"], { TALOSCONFIG: home.at("c") }, { screen });
  assert.deepEqual(run, { code: 0, stdout: "", stderr: "" });
});
