/**
 * Records steps 3 and 4 of the tutorial and the dashboard on a real cluster, for the documentation.
 *
 * @module
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { messageOf } from "$lib/text/mod.ts";
import { writeLauncher } from "../../mkimage/launcher.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { answerHelp } from "../../mkimage/task_help.ts";
import { buildImageIfStale } from "../support/built_image.ts";
import { ContainerCluster, eventually } from "../cluster/containers.ts";
import { DENO_DIR } from "../support/deno_cache.ts";
import { tutorialFile } from "../support/doc_examples.ts";
import { say } from "../support/served_images.ts";
import { capture, type Frame, PROMPT, type Shell, shortened, textOf, typed } from "./recording.ts";
import { toSvg } from "./svg.ts";

const IMAGES = join(ROOT, "docs", "images");
const MAX_BYTES = 500_000;

interface Step {
  /** A comment or a command. */
  readonly line: string;
  /** The expected exit status. Default: 0. */
  readonly status?: number;
  /** Text that the output must contain. */
  readonly shows?: RegExp;
  /** How long the viewer gets to read the output. */
  readonly readMs: number;
}

const SCENES: readonly (readonly Step[])[] = [[
  { line: "# This patch is valid, but it cuts pods off from the network.", readMs: 500 },
  { line: "cat worker/hardening.yaml", readMs: 1_500 },
  { line: "talosctl sync --yes", status: 1, shows: /^Undone: /m, readMs: 7_000 },
], [
  { line: "# Now force a wrong firewall rule onto one worker, and see who notices.", readMs: 500 },
  { line: "rm worker/hardening.yaml", readMs: 0 },
  {
    line: "talosctl patch machineconfig --nodes 10.0.2.16 --patch @firewall.yaml --skip-trial",
    readMs: 1_000,
  },
  { line: "kubectl get nodes", shows: /^demo-worker-1 +Ready/m, readMs: 2_500 },
  { line: "talosctl why", status: 2, shows: /machine\.network\.firewall/, readMs: 10_000 },
]];

/** Sets up a home directory with the default configuration paths, which printed commands omit. */
async function openShell({ user, kubectl, folder }: ContainerCluster): Promise<Shell> {
  const bin = join(user.home, "bin");
  await writeLauncher(join(bin, "talosctl"), [], say);
  await Deno.symlink(kubectl.program, join(bin, "kubectl"));
  await Deno.copyFile(join(user.home, "talosconfig"), join(user.home, ".talos", "config"));
  const PATH = `${bin}:${Deno.env.get("PATH")}`;
  return { cwd: folder, env: { PATH, DENO_DIR, HOME: user.home, TERM: "xterm-256color" } };
}

async function recordTutorial(shell: Shell): Promise<Frame[]> {
  await Deno.mkdir(join(shell.cwd, "worker"), { recursive: true });
  for (const path of ["worker/hardening.yaml", "firewall.yaml"]) {
    await Deno.writeTextFile(join(shell.cwd, path), tutorialFile(path));
  }
  const frames: Frame[] = [];
  for (const steps of SCENES) {
    frames.push({ delayMs: 0, text: "\x1b[H\x1b[2J" }, PROMPT);
    for (const { line, status, shows = /^/, readMs } of steps) {
      say(`$ ${line}`);
      const output = await capture(shell, line, status);
      assert.match(textOf(output), shows);
      frames.push(...typed(line), ...shortened(output), PROMPT, { delayMs: readMs, text: "" });
    }
  }
  return frames;
}

/** Returns the dashboard's last screen, after it has run long enough to fill its graphs. */
async function recordDashboard(shell: Shell): Promise<Frame[]> {
  const command = "timeout --foreground 70 talosctl dashboard --update-interval 1s";
  say(`$ ${command}`);
  const text = textOf(await capture(shell, command, 124));
  const screen = text.slice(text.lastIndexOf("\x1b[H"), text.lastIndexOf("\x1b[?25h"));
  assert.match(screen, /demo-worker-2[^]*MEMORY/);
  return [{ delayMs: 0, text: `\x1b[?25l${screen}` }];
}

/** Writes the images, without temporary paths. @throws {Error} if they are too large */
async function save(
  { folder, user }: ContainerCluster,
  recordings: Record<string, readonly Frame[]>,
): Promise<void> {
  const withoutPaths = ({ delayMs, text }: Frame): Frame => ({
    delayMs,
    text: text.replaceAll(folder, "/home/me/demo").replaceAll(user.home, "/home/me"),
  });
  await Deno.mkdir(IMAGES, { recursive: true });
  let bytes = 0;
  for (const [name, recording] of Object.entries(recordings)) {
    const frames = recording.map(withoutPaths);
    assert.ok(!textOf(frames).includes(user.home), `${name} would show a temporary path`);
    await Deno.writeTextFile(join(IMAGES, name), await toSvg(frames));
    bytes += (await Deno.stat(join(IMAGES, name))).size;
  }
  assert.ok(bytes < MAX_BYTES, `The images take ${bytes} bytes, but the limit is ${MAX_BYTES}`);
  say(`wrote ${bytes} bytes to ${IMAGES}`);
}

async function main(): Promise<void> {
  if (await buildImageIfStale(say, { fast: true }) !== "ready") {
    throw new Error("Cannot build the image");
  }
  await using cluster = await ContainerCluster.create({ name: "demo", blank: true, workers: 2 });
  const shell = await openShell(cluster);
  say("creating the cluster");
  await capture(shell, `talosctl sync --yes --new ${cluster.names.join()}`);
  await capture(shell, "talosctl kubeconfig --folder .");
  await eventually(() => capture(shell, "talosctl why"));
  const tutorial = await recordTutorial(shell);
  await capture(shell, "talosctl sync --yes");
  await eventually(async () =>
    assert.match(textOf(await capture(shell, "talosctl why")), /No problems/)
  );
  const dashboard = await recordDashboard(shell);
  await save(cluster, { "rollback.svg": tutorial, "dashboard.svg": dashboard });
}

answerHelp();
await main().catch((error) => {
  say(messageOf(error));
  Deno.exitCode = 1;
});
Deno.exit();
