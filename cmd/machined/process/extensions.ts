/** Runs the services of extensions. The node neither waits for them nor depends on them. */
import { basename, dirname } from "node:path/posix";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { launch, type LaunchContext, type LaunchSpec } from "$ffi/launcher.ts";
import { type DeniableSyscall, deniedSyscalls } from "$ffi/seccomp.ts";
import { aborted, systemClock, withTimeLimit } from "$lib/clock/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import { type ExtensionService, extensionServiceId } from "$lib/image/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import {
  type LaunchedProcess,
  type LogStore,
  processRunner,
  type Service,
  SkipService,
} from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { entriesIn } from "./files.ts";
import type { Platform } from "./platform.ts";
import { ExtensionConfig, type ExtensionConfigDeps } from "./extension_config.ts";
import { toLaunchedProcess } from "./launcher.ts";

interface ExtensionDeps extends ExtensionConfigDeps {
  readonly launching: LaunchContext;
  readonly platform: Platform;
  readonly logs: LogStore;
}

/** A program counts as healthy when it has run for this time. */
const START_MS = 3_000;
/** After this time, a stop continues without a process that is blocked in the kernel. */
const STOP_MS = 20_000;
/** Limits the work of PID 1 for the log of a service. */
const OUTPUT_BYTES_PER_MS = 16;
const MAX_THREADS = 512;

/** Returns the service for an entry of the manifest. */
export function extensionService(definition: ExtensionService, deps: ExtensionDeps): Service {
  const id = extensionServiceId(definition);
  const log = deps.logs.writer(id);
  const config = new ExtensionConfig(definition, deps);
  const run = processRunner({
    launcher: { launch: (spec: ExtensionService) => start(spec, config.environment, deps) },
    spec: definition,
    name: basename(definition.command[0]),
    log,
  });
  // The general problems of services would fail every trial.
  const fail = (cause: unknown): never => {
    const detail = messageOf(cause);
    throw new ProblemError({ code: "extension.failed", subject: id, detail }, { cause });
  };
  return {
    id,
    isOutdated: () => config.isOutdated(),
    async prepare() {
      await config.prepare().catch(fail);
      const missing = await claimDevices(definition).catch(fail);
      if (missing === undefined) return await makeDirectories(definition).catch(fail);
      log(`not started because ${missing} does not exist on this machine`);
      throw new SkipService(`${missing} does not exist on this machine`);
    },
    async run(signal, report) {
      const running = run(signal, report).catch(fail);
      const over = new AbortController();
      await Promise.race([running, aborted(AbortSignal.any([signal, over.signal]))])
        .finally(() => over.abort());
      await withTimeLimit(running, STOP_MS, "the process is still running after")
        .catch((error) => log(messageOf(error)));
    },
    health: { initialDelayMs: START_MS, periodMs: 3_600_000, check: () => Promise.resolve() },
    apiStart: true,
    apiStop: true,
    apiRestart: true,
  };
}

/** What every service can read. The rest of /etc has keys, and /dev has the disks. */
const READABLE = [
  ...["/usr", "/proc", "/sys", "/dev/random", "/dev/urandom", "/dev/zero"],
  ...["group", "hosts", "localtime", "nsswitch.conf", "os-release", "passwd", "protocols"]
    .concat("resolv.conf", "ssl").map((name) => `/etc/${name}`),
];

/** Returns how to launch a service: with the rights in its definition, and no others. */
export function extensionSpec(
  definition: ExtensionService,
  env: LaunchSpec["env"] = {},
): LaunchSpec {
  const { command: [path, ...args], uid, capabilities, systemCalls } = definition;
  return {
    path,
    args,
    env: { PATH: "/usr/sbin:/usr/bin", ...env },
    // iscsid ends by sending SIGTERM to its process group. PID 1 would shut the machine down.
    ownSession: true,
    privileges: {
      uid,
      gid: uid,
      keepCapabilities: capabilities,
      deniedSyscalls: deniedSyscalls(systemCalls as readonly DeniableSyscall[]),
      landlock: {
        read: [...READABLE, ...definition.reads],
        execute: [path, HOST_ARCH.loader, ...definition.runs],
        write: ["/dev/null", ...definition.writes, ...definition.devices],
      },
    },
  };
}

async function start(
  definition: ExtensionService,
  env: LaunchSpec["env"],
  { launching, platform }: ExtensionDeps,
): Promise<LaunchedProcess> {
  const cgroup = `/sys/fs/cgroup/system/${extensionServiceId(definition)}`;
  await Deno.mkdir(cgroup, { recursive: true });
  if (platform.has.limits) {
    await Deno.writeTextFile(`${cgroup}/memory.max`, `${definition.memoryMib}M`);
    await Deno.writeTextFile(`${cgroup}/pids.max`, `${MAX_THREADS}`);
  }
  // When memory runs out, the kernel ends it after most pods and before the daemons of the node.
  const oomScoreAdj = Math.max(-500, platform.lowestOomScore);
  const child = await launch(launching, { ...extensionSpec(definition, env), cgroup, oomScoreAdj });
  // Otherwise each restart could leave more processes behind.
  const endChildren = () => Deno.writeTextFile(`${cgroup}/cgroup.kill`, "1").catch(() => {});
  return toLaunchedProcess({
    ...child,
    stdout: slowedDown(child.stdout),
    stderr: slowedDown(child.stderr),
    status: child.status.finally(endChildren),
  });
}

/** Makes a program that writes too much wait for its pipe. */
function slowedDown<Chunk extends Uint8Array>(
  output: ReadableStream<Chunk>,
): ReadableStream<Chunk> {
  return output.pipeThrough(
    new TransformStream({
      transform(chunk, controller) {
        controller.enqueue(chunk);
        return systemClock.sleep(chunk.length / OUTPUT_BYTES_PER_MS);
      },
    }),
  );
}

/** Creates the missing directories of a service. Those that exist may belong to something else. */
async function makeDirectories({ writes, uid }: ExtensionService): Promise<void> {
  for (const path of writes.filter((path) => /^\/(var|run)\//.test(path))) {
    if (await Deno.lstat(path).catch(() => undefined)) continue;
    await Deno.mkdir(dirname(path), { recursive: true, mode: 0o755 });
    await Deno.mkdir(path, { mode: 0o700 });
    await Deno.chown(path, uid, uid);
  }
}

/** Gives the devices to the user of a service. Returns one that the machine does not have. */
async function claimDevices({ devices, uid }: ExtensionService): Promise<string | undefined> {
  for (const device of devices) {
    if (dirname(device) === "/dev/virtio-ports") await linkVirtioPort(device);
    if (!await Deno.stat(device).catch(() => undefined)) return device;
    await Deno.chown(device, uid, null);
  }
  return undefined;
}

const PORTS = "/sys/class/virtio-ports";
/**
 * How long to wait for port names. The hypervisor sends the names of its ports some time after the
 * driver has started.
 */
const PORT_NAMES = { attempts: 20, pauseMs: 250 } as const;

/** Creates the link that udev would create. udevd does not run in maintenance mode. */
async function linkVirtioPort(link: string): Promise<void> {
  if (await Deno.lstat(link).catch(() => undefined)) return;
  for (let attempt = 0; attempt < PORT_NAMES.attempts; attempt++) {
    for (const { name: port } of await entriesIn(PORTS)) {
      if (await readIfPresent(`${PORTS}/${port}/name`) !== `${basename(link)}\n`) continue;
      await Deno.mkdir(dirname(link), { recursive: true });
      return await Deno.symlink(`../${port}`, link);
    }
    await systemClock.sleep(PORT_NAMES.pauseMs);
  }
}
