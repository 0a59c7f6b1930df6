/** The `talosctl` of Talos 1.12, and nodes on loopback addresses for it to call. */
import { join } from "node:path";
import { Code, ConnectError } from "@connectrpc/connect";
import { Fd } from "$ffi/fd.ts";
import { FdPoller } from "$ffi/poller.ts";
import { enterNamespace, output, unshareThread } from "$ffi/testing.ts";
import { lacksProgram } from "$ffi/testing/skip.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { MemoryState, put } from "$lib/cosi/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { type Routes, serveUnix } from "$lib/grpc/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import {
  ACTIVE_CONFIG,
  Disk,
  MACHINE_STATUS,
  MachineConfig,
  MachineStatus,
  nodeCatalog,
} from "$lib/resources/mod.ts";
import { EventRing, LogStore, ServiceManager } from "$lib/service/mod.ts";
import { addContext, contextOf, Talosconfig } from "$lib/talosconfig/mod.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { MachineService, TaskEvent_Action, TaskEventSchema } from "$proto/machine/machine_pb.ts";
import { startMaintenance } from "../../cmd/apid/server.ts";
import { backendsAt, TestCluster } from "../../cmd/apid/testing.ts";
import { captureApi } from "../../cmd/machined/api/capture.ts";
import { ComputedKinds } from "../../cmd/machined/api/computed.ts";
import { maintenanceApi } from "../../cmd/machined/api/config.ts";
import { eventsApi, withActors } from "../../cmd/machined/api/events.ts";
import type { MachineApi } from "../../cmd/machined/api/handlers.ts";
import { lifecycleApi } from "../../cmd/machined/api/lifecycle.ts";
import { machineService, maintenanceVersion } from "../../cmd/machined/api/machine_service.ts";
import { ownBootId } from "../../cmd/machined/api/platform.ts";
import { machineStatus } from "../../cmd/machined/api/sources.ts";
import { stateService } from "../../cmd/machined/api/state.ts";
import { hostStorage } from "../../cmd/machined/api/storage.ts";
import { testResources } from "../../cmd/machined/api/talos1/testing.ts";
import { preflightChecks } from "../../cmd/machined/preflight/checks.ts";
import { ConfigChanges } from "../../cmd/machined/trial/changes.ts";
import { ConfigStore, SavedConfig } from "../../cmd/machined/config/store.ts";
import { PowerRequests } from "../../cmd/machined/init/power.ts";
import { Sequencer } from "../../cmd/machined/init/sequencer.ts";
import { TestDisk } from "../../cmd/machined/release/testing.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { installCondaTools } from "../../mkimage/conda.ts";
import { adminOf } from "./credentials.ts";

const VERSION = "1.12.6";
const DIRECTORY = join(CACHE, `talosctl-${VERSION}`);
/** The path of the client, after `installClient`. */
export const PROGRAM = join(DIRECTORY, "prefix", "bin", "talosctl");

/** Installs the client into the cache if it is missing. Returns why that is not possible. */
export async function installClient(): Promise<string | undefined> {
  return await installCondaTools({ packages: [`talosctl=${VERSION}`], directory: DIRECTORY });
}

/** Returns why `startNodes` cannot run on this host. */
export async function lacksNodes(): Promise<string | undefined> {
  if (Deno.uid() !== 0) return "needs root for a network namespace";
  return lacksProgram("ip", "script") ?? await installClient();
}

/** Moves this thread into an empty network, because the client calls addresses by itself. */
async function isolate(stack: AsyncDisposableStack): Promise<void> {
  const before = stack.use(Fd.open("/proc/thread-self/ns/net"));
  unshareThread("NEWNET");
  stack.defer(() => enterNamespace(`/proc/self/fd/${before.number}`));
  await output("ip", ["link", "set", "lo", "up"]);
}

/** Returns the resources of a node with one disk. `activity` is the sequence that it runs. */
async function resourcesOf(folder: string, activity: () => string | undefined) {
  await Deno.mkdir(join(folder, "sys/block/vda"), { recursive: true });
  await Deno.writeTextFile(join(folder, "sys/block/vda/size"), "12582912\n");
  await Deno.writeTextFile(join(folder, "sys/block/vda/serial"), "disk-1");
  const state = new MemoryState();
  const catalog = nodeCatalog();
  await catalog.publish(state);
  const facts = { inMaintenance: false, services: [], pods: [], isOnTrial: false };
  const status = () => ({
    [MACHINE_STATUS]: machineStatus({ ...facts, activities: [activity()] }),
  });
  const computed = new ComputedKinds(state, [
    { kind: MachineStatus, periodMs: 50, specs: status },
    { kind: Disk, periodMs: 50, specs: hostStorage(() => {}, join(folder, "sys/block")).disks },
  ]);
  return { state, catalog, computed, root: folder };
}

/** Returns an `Events` handler that can become unavailable, as it does during a reboot. */
function interruptible({ events }: MachineApi<"events">) {
  let outage = new AbortController();
  let hasRefused = false;
  const handlers: MachineApi<"events"> = {
    async *events(request, context) {
      const down = outage.signal;
      const signal = AbortSignal.any([context.signal, down]);
      if (down.aborted) hasRefused = true;
      else yield* events(request, { ...context, requestHeader: context.requestHeader, signal });
      throw new ConnectError("the node is down", Code.Unavailable);
    },
  };
  /**
   * Breaks all event streams, and stays down until the client has tried to reconnect. Only after
   * such a failure does the client ask for past events, which include the current status.
   */
  const interrupt = async () => {
    hasRefused = false;
    outage.abort();
    await until("reconnecting", () => hasRefused, 30_000);
    outage = new AbortController();
  };
  return { handlers, interrupt };
}

/**
 * Returns the API handlers of machined, with a configuration and boot slots in temporary files. The
 * sequences that would end this host are only listed in `done`.
 */
async function machine(stack: AsyncDisposableStack, text?: string) {
  const done: string[] = [];
  const log = () => {};
  const slots = stack.use(await TestDisk.make()).booted("a");
  const config = new ConfigStore();
  const savedConfig = new SavedConfig(stack.use(await tempDir()).path);
  await savedConfig.open("/dev/test");
  if (text !== undefined) await savedConfig.save(config.accept(text, log).text);
  const events = new EventRing();
  // The client waits for this event after a reset or a shutdown, and may subscribe after its
  // request.
  const timer = setInterval(() => {
    if (done.length === 0) return;
    events.publish(TaskEventSchema, { task: "stopAllServices", action: TaskEvent_Action.STOP });
  }, 50);
  stack.defer(() => clearInterval(timer));
  const resources = await resourcesOf(stack.use(await tempDir()).path, () => done.at(-1));
  if (text !== undefined) {
    await put(resources.state, MachineConfig, ACTIVE_CONFIG, {
      text,
      config: config.running.value!.config,
    });
  }
  const power = new PowerRequests();
  const finish = (what: string) => {
    done.push(what);
    power.endWork();
  };
  power.request = finish;
  const sequence = (name: string) => ({
    name,
    phases: [{ name, tasks: [{ name, run: () => finish(name) }] }],
  });
  const changes = new ConfigChanges({
    config,
    savedConfig,
    power,
    log,
    clock: systemClock,
    checks: preflightChecks(),
    prepareState: async () => {},
  });
  const basic = machineService({
    resources,
    build: { tag: "v1.0.0", sha: "", built: "", runtime: "", os: "linux", arch: "amd64" },
    platform: { name: "metal", mode: "metal" },
    hostname: () => "node",
    events,
    logs: new LogStore(),
    services: new ServiceManager({ events }),
    config,
    changes,
    power,
    kmsg: { open: () => Promise.reject(new Error("no kernel log")) },
    inventory: { system: async () => [], "k8s.io": async () => [] },
    usage: async () => undefined,
  });
  const lifecycle = lifecycleApi({
    power,
    config,
    log,
    releases: { slots, onTrial: false },
    systemDisk: async () => undefined,
    installer: {
      fetch: async (reference) => ({ reference, digest: "sha256:0", version: "v2.0.0" }),
      forget: async () => {},
    },
    installImage: () => "",
    version: "v1.0.0",
    healthyParts: async () => ({ services: [] }),
    acquireUpgradeLock: async () => undefined,
    resetFault: () => undefined,
    checkLeave: async () => {},
    sequencer: new Sequencer({ log, report: log }),
    sequences: {
      upgrade: ({ preserve }) => sequence(`upgrade, preserve ${preserve}`),
      stageUpgrade: ({ preserve }) => sequence(`staged upgrade, preserve ${preserve}`),
      repair: () => sequence("repair"),
      reset: ({ labels }) => sequence(`reset ${labels.join() || "system disk"}`),
    },
  });
  const links = () => ({ lo: { index: 1, type: "loopback" } });
  let boot = ownBootId(basic);
  const stream = interruptible(eventsApi({ events, resources }));
  const handlers = {
    ...basic,
    ...lifecycle,
    ...stream.handlers,
    ...withActors({ ...basic, ...lifecycle }, events),
    ...captureApi({ poller: stack.use(new FdPoller()), links }),
    read: ((...args) => boot.read(...args)) as typeof boot.read,
  };
  /** Goes down for a requested reboot, and starts to boot. */
  const restarts = async () => {
    await stream.interrupt();
    done.push("boot");
  };
  /** Ends a requested reboot. */
  const boots = () => {
    boot = ownBootId(basic);
    done.push("started");
  };
  const talos1 = testResources(resources);
  const routes: Routes = (router) => router.service(State, stateService(talos1));
  const maintenance = { ...maintenanceApi({ changes, config }), ...maintenanceVersion(basic) };
  const state = async () => ({
    running: config.running.value?.text,
    saved: new TextDecoder().decode(await savedConfig.read()),
    done,
  });
  return { handlers, maintenance, routes, resources, restarts, boots, config, done, state };
}

/**
 * Starts two nodes with the configuration `text`: `endpoint` at 127.0.0.1, and `other` at
 * 127.0.0.2. A third one, `blank`, is in maintenance mode.
 */
// deno-lint-ignore explicit-module-boundary-types
export async function startNodes(text: string) {
  await using stack = new AsyncDisposableStack();
  await isolate(stack);
  const { path } = stack.use(await tempDir());
  const endpoint = await machine(stack, text);
  const other = await machine(stack, text);
  const nodeAt = (host: string) => host === "127.0.0.1" ? endpoint : other;
  const { pki, port } = stack.use(
    await TestCluster.start(path, (host) => nodeAt(host).handlers, {
      routesOf: (host) => nodeAt(host).routes,
    }),
  );
  const blank = await machine(stack);
  const socket = join(path, "maintenance.sock");
  const backend = await serveUnix(socket, (router) => {
    router.service(MachineService, blank.maintenance);
    blank.routes(router);
  });
  stack.defer(() => backend.close());
  const maintenance = await startMaintenance({
    host: "127.0.0.1",
    port: 0,
    backends: backendsAt(socket),
    identity: await pki.server(),
    log: () => {},
  });
  stack.defer(() => maintenance.close());
  const identity = { ca: pki.ca.crt, ...await adminOf(pki.ca) };
  const context = contextOf(identity, { endpoints: [`127.0.0.1:${port}`] });
  const env = { HOME: path, TALOSCONFIG: join(path, "talosconfig") };
  const talosconfig = addContext(Talosconfig.empty(), "test", context).toString();
  await Deno.writeTextFile(env.TALOSCONFIG, talosconfig, { mode: 0o600 });
  const resources = stack.move();
  return {
    endpoint,
    other,
    blank,
    blankAddress: `127.0.0.1:${maintenance.port}`,
    path,
    /** Runs the client in a terminal until its output matches `pattern`. Returns the output. */
    async until(
      command: string,
      pattern: RegExp,
      onOutput = (_text: string) => {},
    ): Promise<string> {
      const line = `stty cols 200 rows 60; exec ${PROGRAM} ${command}`;
      const child = new Deno.Command("script", {
        args: ["--quiet", "--command", line, "/dev/null"],
        env: { ...env, TERM: "xterm" },
        stdin: "piped",
        stdout: "piped",
        signal: AbortSignal.timeout(30_000),
      }).spawn();
      let text = "";
      for await (const part of child.stdout.pipeThrough(new TextDecoderStream())) {
        const wasFound = pattern.test(text);
        onOutput(text += part);
        if (!wasFound && pattern.test(text)) await child.stdin.getWriter().write(Uint8Array.of(3));
      }
      await child.status;
      return text;
    },
    /** Runs the client. With `file`, it gets this text as `--file`. */
    async talosctl(
      command: string,
      file?: string,
      more = {},
    ): Promise<{ ok: boolean; output: string }> {
      const args = command.split(" ");
      if (file !== undefined) {
        await Deno.writeTextFile(join(path, "config.yaml"), file, { mode: 0o600 });
        args.push("--file", "config.yaml");
      }
      const signal = AbortSignal.timeout(30_000);
      const options = {
        args,
        env: { ...env, ...more },
        clearEnv: true,
        cwd: path,
        stdin: "null",
        signal,
      } as const;
      const { success, stdout, stderr } = await new Deno.Command(PROGRAM, options).output();
      const output = await new Blob([stdout, stderr]).text();
      // The client can exit with status 0 when it's terminated.
      if (signal.aborted) throw new Error(`talosctl ${command} timed out: ${output}`);
      return { ok: success, output };
    },
    [Symbol.asyncDispose]: () => resources.disposeAsync(),
  };
}
