import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import { FdPoller } from "$ffi/poller.ts";
import {
  Containerd,
  containerRunner,
  type ContainerSpec,
  pullImage,
  type Registries,
} from "$lib/containerd/mod.ts";
import { LogStore, ServiceManager } from "$lib/service/mod.ts";
import { containersOf } from "./inventory.ts";
import { outputPipes } from "./containers.ts";
import { PodRegistries } from "./pod_registries.ts";
import { writeRegistryHosts } from "./registries.ts";
import { containerdSkipReason, programImage, serveImage, TestContainerd } from "./testing.ts";

const fault = containerdSkipReason();

/**
 * Defines a test with a real containerd. It is skipped, with the reason, if this host cannot run
 * one.
 */
function testWithContainerd(name: string, fn: (fixture: Fixture) => Promise<void>): void {
  Deno.test({
    name: fault === undefined ? name : `${name} (${fault})`,
    ignore: fault !== undefined,
    async fn() {
      await using fixture = await Fixture.create();
      await fn(fixture);
    },
  });
}

/** A service in a container of a real containerd. */
class Fixture implements AsyncDisposable {
  readonly manager = new ServiceManager({ backoffMs: 50 });
  readonly logs = new LogStore();
  readonly poller = new FdPoller();
  readonly containerd: Containerd;

  private constructor(
    readonly rig: TestContainerd,
    readonly registry: ReturnType<typeof serveImage>,
  ) {
    this.containerd = new Containerd(rig.socket, "system");
  }

  static async create(): Promise<Fixture> {
    const rig = await TestContainerd.start();
    const registry = serveImage(await programImage(rig.directory));
    await rig.mirror("registry.test", registry.port);
    return new Fixture(rig, registry);
  }

  load(
    mode: string,
    more: Partial<ContainerSpec> = {},
    reference = "registry.test/program:v1",
  ): void {
    this.manager.load({
      id: "job",
      run: containerRunner({
        containerd: this.containerd,
        id: "job",
        image: () => ({ reference }),
        spec: () => ({ args: ["/program", mode], cgroup: "/machined-test-job", ...more }),
        images: { hostsDirectory: this.rig.hosts, architecture: "amd64" },
        pipes: outputPipes(`${this.rig.directory}/pipes`, this.poller),
        log: this.logs.writer("job"),
        graceMs: mode === "deaf" ? 300 : 60_000,
      }),
    });
    this.manager.start();
  }

  get lines(): string[] {
    return new TextDecoder().decode(this.logs.tail("job")).split("\n").slice(0, -1);
  }

  get messages(): string[] {
    return this.manager.status("job")!.events.map(({ state, message }) => `${state}: ${message}`);
  }

  async until(test: () => boolean): Promise<void> {
    for (let tries = 0; tries < 6_000; tries++) {
      if (test()) return;
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    assert.fail(
      `timed out waiting for ${test}\n${this.lines.join("\n")}\n${this.messages.join("\n")}`,
    );
  }

  /** Returns the PIDs of the containers in containerd. */
  async tasks(): Promise<number[]> {
    return (await this.containerd.tasks.list({})).tasks.map(({ pid }) => pid);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.manager.stop();
    this.containerd.close();
    await this.registry.close();
    await this.rig[Symbol.asyncDispose]();
    await this.poller[Symbol.asyncDispose]();
  }
}

testWithContainerd(
  "containerRunner() pulls an image, logs the output, stops with SIGTERM and removes the container",
  async (fixture) => {
    fixture.load("wait", { env: { GREETING: "spec" }, user: { uid: 50, gid: 50 } });
    await fixture.until(() => fixture.lines.includes("up"));
    assert.match(fixture.lines[0]!, /^Image registry\.test\/program:v1 is sha256:[0-9a-f]{64}$/);
    assert.equal(fixture.lines[1], "mode wait uid 50 greeting spec");
    const running = /^Running: Started container job \(PID \d+\)$/;
    await fixture.until(() => running.test(fixture.messages.at(-1) ?? ""));
    await fixture.manager.stop();
    assert.equal(fixture.lines.at(-1), "bye");
    assert.match(fixture.messages.at(-2)!, /^Stopping: Sending SIGTERM to container job/);
    assert.equal(fixture.messages.at(-1), "Finished: Service exited normally");
    assert.deepEqual(await fixture.tasks(), []);
    assert.deepEqual((await fixture.containerd.containers.list({})).containers, []);
  },
);

testWithContainerd(
  "containerRunner() restarts a container that exited, and reports the exit code",
  async (fixture) => {
    fixture.load("fail");
    // The program writes to both outputs at about the same time.
    const ended =
      /^Waiting: Error running the service: container job exited with code 7: (no such luck|mode fail .*), restarting/;
    await fixture.until(() =>
      fixture.messages.filter((message) => ended.test(message)).length >= 2
    );
    const output = fixture.lines.filter((line) => !line.startsWith("Image "));
    const once = ["mode fail uid 0 greeting image", "no such luck"];
    assert.deepEqual(output.slice(0, 4).toSorted(), [...once, ...once].toSorted());
  },
);

testWithContainerd("containerRunner() kills a container that ignores SIGTERM", async (fixture) => {
  fixture.load("deaf");
  await fixture.until(() => fixture.lines.includes("up"));
  await fixture.manager.stop();
  assert.match(fixture.messages.at(-2)!, /^Stopping: Sending SIGKILL/);
  assert.deepEqual(await fixture.tasks(), []);
});

testWithContainerd(
  "containerRunner() names the image and the registry when a pull fails",
  async (fixture) => {
    fixture.load("wait", {}, "registry.test/program:v2");
    await fixture.until(() => fixture.messages.some((message) => /restarting in/.test(message)));
    const message = fixture.messages.find((text) => /restarting in/.test(text))!;
    assert.match(
      message,
      /Cannot pull image "registry\.test\/program:v2" from registry "registry\.test": .*not found; check the image name/,
    );
  },
);

testWithContainerd(
  "containerRunner() keeps the container while containerd is down, and logs each reason once",
  async (fixture) => {
    fixture.load("wait");
    // The program can write its first line before containerd reports that it has started.
    await fixture.until(() => fixture.messages.at(-1)?.startsWith("Running: ") ?? false);
    await fixture.until(() => fixture.lines.includes("up"));
    const before = await fixture.tasks();
    await fixture.rig.kill();
    const waiting = () =>
      fixture.lines.filter((line) => line.startsWith("Waiting for containerd: "));
    await fixture.until(() => waiting().length > 0);
    // Time for three more attempts, of which two fail for the same reason.
    await new Promise((resolve) => setTimeout(resolve, 3_500));
    const logged = waiting();
    // Without containerd, a failed assertion would leave the container running on this host.
    await fixture.rig.launch();
    assert.deepEqual(logged, [...new Set(logged)]);
    assert.deepEqual(await fixture.tasks(), before);
    await fixture.manager.stop();
    assert.equal(fixture.lines.at(-1), "bye");
    assert.deepEqual(await fixture.tasks(), []);
  },
);

testWithContainerd(
  "containerRunner() restarts a container that was killed, and reports the signal",
  async (fixture) => {
    fixture.load("wait");
    await fixture.until(() => fixture.lines.includes("up"));
    const [pid] = await fixture.tasks();
    Deno.kill(pid!, "SIGKILL");
    await fixture.until(() => fixture.lines.filter((line) => line === "up").length === 2);
    const [next] = await fixture.tasks();
    assert.notEqual(next, pid);
    assert.match(
      fixture.messages.join("\n"),
      /container job was terminated by SIGKILL; check "talosctl dmesg" for an OOM kill/,
    );
  },
);

testWithContainerd(
  "containersOf() lists containers with and without a process, and terminate() stops a running one",
  async (fixture) => {
    fixture.load("wait");
    await fixture.until(() => fixture.lines.includes("up"));
    const [job] = await containersOf(fixture.containerd);
    assert.deepEqual([await fixture.tasks(), job?.id, job?.status], [[job?.pid], "job", "RUNNING"]);
    assert.equal(job?.image, "registry.test/program:v1");
    // Like a container whose task was deleted after its process had exited.
    await fixture.containerd.containers.create({
      container: {
        id: "exited",
        runtime: { name: "io.containerd.runc.v2" },
        spec: {
          typeUrl: "types.containerd.io/opencontainers/runtime-spec/1/Spec",
          value: new TextEncoder().encode("{}"),
        },
      },
    });
    const exited = (await containersOf(fixture.containerd)).find(({ id }) => id === "exited");
    assert.ok(exited);
    assert.deepEqual([exited.pid, exited.status], [0, ""]);
    await assert.rejects(exited.terminate(), { code: Code.FailedPrecondition });
    await job.terminate();
    await fixture.until(() => fixture.lines.includes("bye"));
  },
);

testWithContainerd(
  "pullImage() authenticates with the credentials in machine.registries",
  async (fixture) => {
    const secret = 'p"w of mine';
    const registry = serveImage(
      await programImage(fixture.rig.directory),
      `Basic ${btoa(`me:${secret}`)}`,
    );
    const endpoint = `http://127.0.0.1:${registry.port}`;
    const settings = (password: string): Registries => ({
      mirrors: { "private.test": { endpoints: [endpoint] } },
      config: { [`127.0.0.1:${registry.port}`]: { auth: { username: "me", password } } },
    });
    const source = { hostsDirectory: fixture.rig.hosts, architecture: "amd64" } as const;
    const pull = async (password: string) => {
      await writeRegistryHosts(fixture.rig.hosts, settings(password), () => {});
      const signal = AbortSignal.timeout(60_000);
      await pullImage(fixture.containerd, "private.test/program:v1", source, signal);
    };
    try {
      await assert.rejects(pull("wrong"), /from registry "private\.test": .*(401|authorization)/i);
      await pull(secret);
    } finally {
      await registry.close();
    }
  },
);

testWithContainerd(
  "containerd follows the links of PodRegistries to a peer only where add-ons apply",
  async ({ rig, containerd }) => {
    const peer = serveImage(await programImage(rig.directory));
    const links = `${rig.directory}/links`;
    const pull = (registry: string) => {
      const source = { hostsDirectory: links, architecture: "amd64" } as const;
      return pullImage(containerd, `${registry}/program:v1`, source, AbortSignal.timeout(60_000));
    };
    try {
      await rig.mirror("_default", peer.port);
      // Nothing listens on these ports, so only the peer has the image.
      await rig.mirror("127.0.0.1_9_", peer.port);
      const directories = { node: `${rig.directory}/node`, addons: rig.hosts, links };
      const registries = new PodRegistries(directories);
      registries.configure([], true);
      await pull("127.0.0.1:7");
      registries.configure([], false);
      for (const registry of ["127.0.0.1:8", "127.0.0.1:9"]) {
        await assert.rejects(pull(registry), /connection refused/);
      }
    } finally {
      await peer.close();
    }
  },
);
