import { Code, ConnectError } from "@connectrpc/connect";
import { aborted, type Clock, systemClock } from "$lib/clock/mod.ts";
import {
  describeEnd,
  lastOutput,
  lastReason,
  type OutputBatches,
  type RunReport,
  type Service,
  textLines,
} from "$lib/service/mod.ts";
import { logChanges } from "$lib/text/mod.ts";
import { type Containerd, NO_DEADLINE } from "./client.ts";
import {
  ensureImage,
  type ImageSource,
  pullImage,
  SNAPSHOTTER,
  type UnpackedImage,
} from "./image.ts";
import { type ContainerImage, type ContainerSpec, ociSpec } from "./oci_spec.ts";

/** A directory of the host that is the root of a container without an image. */
export interface RootDirectory {
  readonly directory: string;
}

export interface ContainerRunnerOptions {
  /** The containerd to use, including its namespace. */
  readonly containerd: Containerd;
  /** ID of the container and its snapshot. The names of its output pipes start with it. */
  readonly id: string;
  /** Called at each start, like `spec`, so that a restart uses the current values. */
  readonly image: () => ContainerImage | RootDirectory;
  readonly spec: () => ContainerSpec | Promise<ContainerSpec>;
  readonly images: ImageSource;
  readonly pipes: OutputPipes;
  /** Called with each line of output. */
  readonly log: (line: string) => void;
  /** Default: each line is read at once. */
  readonly batches?: OutputBatches;
  readonly clock?: Clock;
  /** Time between SIGTERM and SIGKILL in milliseconds. Default: 10,000. */
  readonly graceMs?: number;
}

const SIGNALS = { SIGTERM: 15, SIGKILL: 9 } as const;
/** Delay before reconnecting to containerd in milliseconds. */
const REATTACH_MS = 1_000;

/**
 * Returns a service's `run` for one container. It pulls the image, runs the container and throws
 * when that exits without being stopped. If containerd restarts, it waits for it; the container
 * keeps running.
 */
export function containerRunner(options: ContainerRunnerOptions): Service["run"] {
  return async (signal, report) => {
    const end = await runContainer(options, signal, report);
    if (!signal.aborted) throw new Error(describeContainerEnd(options, end));
  };
}

/** A container has exited with a code other than 0. */
export class ContainerExitError extends Error {
  /** @param output its last output. Empty if it was killed. */
  constructor(message: string, readonly output: string) {
    super(message);
  }
}

/**
 * Runs a container until it exits.
 * @throws {ContainerExitError} with its last output, unless its exit code is 0
 */
export async function runToCompletion(
  options: ContainerRunnerOptions,
  signal: AbortSignal,
): Promise<void> {
  const end = await runContainer(options, signal, { preparing() {}, running() {}, stopping() {} });
  signal.throwIfAborted();
  if (end.code === 0) return;
  const output = end.code === KILLED ? "" : lastOutput(end.last).slice(": ".length);
  throw new ContainerExitError(describeContainerEnd(options, end), output);
}

/** How a container has ended. */
interface ContainerEnd {
  readonly code: number;
  /** The last line of its output. */
  readonly last: string;
}

/** Exit code of a program that SIGKILL has ended. */
const KILLED = 128 + SIGNALS.SIGKILL;

function describeContainerEnd(
  { id }: ContainerRunnerOptions,
  { code, last }: ContainerEnd,
): string {
  if (code === KILLED) return `container ${id} ${describeEnd({ code, signal: "SIGKILL" })}`;
  return `container ${id} exited with code ${code}${lastOutput(last)}`;
}

async function runContainer(
  options: ContainerRunnerOptions,
  signal: AbortSignal,
  report: RunReport,
): Promise<ContainerEnd> {
  const { containerd, id, pipes, log } = options;
  let last = "";
  const logOutput = (line: string) => {
    last = lastReason(last, line);
    log(line);
  };
  await removeContainer(containerd, id);
  const wanted = options.image();
  const image = "directory" in wanted
    ? wanted
    : await ensureImage(containerd, wanted, options.images, signal, report.preparing);
  if ("digest" in image) log(`Image ${image.name} is ${image.digest}`);
  const spec = await options.spec();
  signal.throwIfAborted();
  const outputs: Output[] = [];
  let code: number;
  try {
    // One pipe for both would mix their lines, because the shim copies them in separate threads.
    for (const name of ["stdout", "stderr"]) {
      outputs.push(await collectOutput(pipes, `${id}.${name}`, logOutput, options.batches));
    }
    const [stdout, stderr] = outputs.map(({ path }) => path) as [string, string];
    code = await runTask(options, { image, spec, stdout, stderr }, signal, report);
  } finally {
    try {
      await removeContainer(containerd, id);
    } finally {
      await Promise.all(outputs.map((output) => output.finish()));
    }
  }
  return { code, last };
}

async function runTask(
  options: ContainerRunnerOptions,
  container: Pick<NewContainer, "image" | "spec" | "stdout" | "stderr">,
  signal: AbortSignal,
  report: RunReport,
): Promise<number> {
  const { containerd, id } = options;
  const created = { id, ...container, images: options.images };
  const pid = await createContainer(containerd, created, signal);
  const ended = new AbortController();
  const exit = exitOf(options, ended.signal);
  // The await below handles its errors.
  exit.catch(() => {});
  try {
    await containerd.tasks.start({ containerId: id });
    report.running(`Started container ${id} (PID ${pid})`, pid);
    const stopping = stopWhenAsked(options, pid, report, { signal, ended: ended.signal });
    return await Promise.race([exit, stopping]);
  } finally {
    ended.abort();
  }
}

/** Returns the exit code of the container. Asks again when containerd restarts. */
async function exitOf(
  { containerd, id, log, clock = systemClock }: ContainerRunnerOptions,
  ended: AbortSignal,
): Promise<number> {
  const logFault = logChanges(log);
  for (;;) {
    try {
      const exit = await containerd.tasks.wait({ containerId: id }, {
        ...NO_DEADLINE,
        signal: ended,
      });
      return exit.exitStatus;
    } catch (error) {
      const { code, rawMessage } = ConnectError.from(error);
      if (ended.aborted) return 0;
      if (code !== Code.Unavailable) throw error;
      logFault(`Waiting for containerd: ${rawMessage}`);
      await clock.sleep(REATTACH_MS, ended);
    }
  }
}

/** Stops the container when `signal` is aborted. Never resolves; rejects when stopping fails. */
async function stopWhenAsked(
  { containerd, id, clock = systemClock, graceMs = 10_000 }: ContainerRunnerOptions,
  pid: number,
  report: RunReport,
  { signal, ended }: { signal: AbortSignal; ended: AbortSignal },
): Promise<never> {
  await aborted(AbortSignal.any([signal, ended]));
  for (const name of ["SIGTERM", "SIGKILL"] as const) {
    if (ended.aborted) break;
    report.stopping(`Sending ${name} to container ${id} (PID ${pid})`);
    await signalContainer(containerd, id, SIGNALS[name], name === "SIGKILL");
    await clock.sleep(graceMs, ended);
  }
  return await new Promise(() => {});
}

/** containerd's type name of an OCI specification. */
const SPEC_TYPE = "types.containerd.io/opencontainers/runtime-spec/1/Spec";
const RUNTIME = "io.containerd.runc.v2";
/** Time for a killed process to exit in milliseconds. */
const KILL_MS = 30_000;

export interface NewContainer {
  readonly id: string;
  readonly image: UnpackedImage | RootDirectory;
  readonly images: ImageSource;
  readonly spec: ContainerSpec;
  /** Paths of the pipes for its output. */
  readonly stdout: string;
  readonly stderr: string;
}

/** Creates the container with a process that waits to be started. Returns its PID. */
async function createContainer(
  containerd: Containerd,
  { id, image, images, spec, stdout, stderr }: NewContainer,
  signal: AbortSignal,
): Promise<number> {
  const { mounts, oci, origin } = "directory" in image
    ? { mounts: [], oci: ociSpec(spec, { env: [], cwd: "/" }, image.directory), origin: {} }
    : {
      mounts: await prepareSnapshot(containerd, id, image, images, signal),
      oci: ociSpec(spec, image.process),
      origin: { image: image.name, snapshotter: SNAPSHOTTER, snapshotKey: id },
    };
  await containerd.containers.create({
    container: {
      id,
      ...origin,
      runtime: { name: RUNTIME },
      spec: { typeUrl: SPEC_TYPE, value: new TextEncoder().encode(JSON.stringify(oci)) },
    },
  }, { signal });
  // Never cancelled, because a shim that starts late would be left behind.
  const { pid } = await containerd.tasks.create({
    containerId: id,
    rootfs: mounts,
    stdout,
    stderr,
  }, { timeoutMs: 120_000 });
  return pid;
}

/** Removes the container and its process, if they exist. */
async function removeContainer(containerd: Containerd, id: string): Promise<void> {
  const { tasks, containers, snapshots } = containerd;
  await signalContainer(containerd, id, SIGNALS.SIGKILL, true);
  await unlessGone(() => tasks.wait({ containerId: id }, { timeoutMs: KILL_MS }));
  await unlessGone(() => tasks.delete({ containerId: id }));
  await unlessGone(() => containers.delete({ id }));
  await unlessGone(() => snapshots.remove({ snapshotter: SNAPSHOTTER, key: id }));
}

/**
 * Creates a writable layer on top of the image. Pulls the image again when its layers are
 * missing.
 */
async function prepareSnapshot(
  containerd: Containerd,
  id: string,
  image: UnpackedImage,
  images: ImageSource,
  signal: AbortSignal,
) {
  const prepare = () =>
    containerd.snapshots.prepare({
      snapshotter: SNAPSHOTTER,
      key: id,
      parent: image.snapshot,
      // Protects the snapshot from garbage collection until the container exists.
      labels: { "containerd.io/gc.root": new Date().toISOString() },
    }, { signal });
  try {
    return (await prepare()).mounts;
  } catch (error) {
    if (ConnectError.from(error).code !== Code.NotFound) throw error;
    await pullImage(containerd, image.name, images, signal);
    return (await prepare()).mounts;
  }
}

/**
 * Sends a signal to the container's process, or to all of its processes with `all`. Does nothing
 * when it has exited.
 */
async function signalContainer(
  { tasks }: Containerd,
  id: string,
  signal: number,
  all = false,
): Promise<void> {
  await unlessGone(() => tasks.kill({ containerId: id, signal, all }));
}

/** Runs `call` and ignores errors that the container does not exist or has exited. */
async function unlessGone(call: () => Promise<unknown>): Promise<void> {
  try {
    await call();
  } catch (error) {
    const { code } = ConnectError.from(error);
    if (code !== Code.NotFound && code !== Code.FailedPrecondition) throw error;
  }
}

/** A named pipe for output of a container. */
export interface OutputPipe {
  readonly path: string;
  /** The output. Ends after `finish` was called and every writer has closed the pipe. */
  readonly readable: ReadableStream<Uint8Array>;
  /** Ends `readable` after the remaining output, since no new writer will open the pipe. */
  finish(): void;
  /** Ends `readable` with the output written so far, although a writer is left. */
  cut(): void;
}

/** Creates named pipes. `$ffi/pipe.ts` implements it. */
export interface OutputPipes {
  /** Creates the pipe `name`, replacing an old one. */
  open(name: string): OutputPipe | Promise<OutputPipe>;
}

/**
 * Time to wait for remaining output after the exit. A process that is left over may keep the pipe
 * open indefinitely.
 */
const DRAIN_MS = 1_000;

/** A pipe whose output is logged. */
interface Output {
  readonly path: string;
  /** Waits until the rest is logged. */
  finish(): Promise<void>;
}

/** Logs the output from a new pipe line by line. */
async function collectOutput(
  pipes: OutputPipes,
  name: string,
  log: (line: string) => void,
  batches: OutputBatches | undefined,
): Promise<Output> {
  const pipe = await pipes.open(name);
  const ended = new AbortController();
  const logged = logLines(batches?.read(pipe.readable, ended.signal) ?? pipe.readable, log);
  return {
    path: pipe.path,
    async finish() {
      ended.abort();
      pipe.finish();
      const timer = setTimeout(() => pipe.cut(), DRAIN_MS);
      await logged;
      clearTimeout(timer);
    },
  };
}

async function logLines(
  readable: ReadableStream<Uint8Array>,
  log: (line: string) => void,
): Promise<void> {
  try {
    for await (const line of textLines(readable)) log(line);
  } catch (error) {
    log(`Cannot read the container's output: ${error}`);
  }
}
