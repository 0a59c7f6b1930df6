/**
 * Tests the robustness of PID 1: orphans, signals, exceptions, killed services and an exhausted
 * heap. The node runs the fault image, which causes these faults on command.
 */
// @size all, long
import assert from "node:assert/strict";
import { type FaultNode, faultTest, startFaultNode } from "../support/fault_node.ts";
import type { FaultSerialPort } from "../support/fault_line.ts";
import { BOOT_MS, CLUSTER_SERVICES, EVENT_MS, type Node, until } from "../support/node.ts";

let directory: string;
let machine: FaultNode;
let node: Node;
let line: FaultSerialPort;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "faults-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Waits for the API and for the end of the boot sequence after console offset `from`. */
async function booted(from: number): Promise<void> {
  await node.vm.until(/(?<!re)boot sequence: done/, BOOT_MS, from);
  await until(async () => void await node.machine.version({}), EVENT_MS, node.vm);
}

/** Waits until the service has started a new process after console offset `from` and is healthy. */
async function untilRestarted(id: string, from: number): Promise<void> {
  await node.vm.until(
    new RegExp(`service\\[${id}\\].*Started (process|container) `),
    EVENT_MS,
    from,
  );
  await until(
    async () => {
      const services = (await node.machine.serviceList({})).messages[0]?.services ?? [];
      const service = services.find((one) => one.id === id);
      assert.deepEqual([service?.state, service?.health?.healthy], ["Running", true]);
    },
    EVENT_MS,
    node.vm,
  );
}

const consoleEnd = async () => (await node.vm.console()).length;

faultTest("a node of the fault image starts", async () => {
  machine = await startFaultNode(directory);
  ({ node, line } = machine);
  await node.ready();
}, { startsMachine: true, size: "every" });

faultTest("apid restarts after SIGKILL, and the API responds", async () => {
  const from = await consoleEnd();
  assert.match(await line.ask("kill apid"), /^killed \d+$/);
  await untilRestarted("apid", from);
});

faultTest("root cannot write the runtime, even through a writable mount", async () => {
  assert.match(await line.ask("writeRuntime"), /^error Text file busy/);
});

faultTest("10,000 double-forked orphans are reaped within a second", async () => {
  assert.equal(await line.ask("orphans 10000", BOOT_MS), "zombies 0");
  await node.machine.version({});
});

for (const [name, number] of [["HUP", 1], ["QUIT", 3], ["USR1", 10], ["SEGV", 11]] as const) {
  faultTest(`SIG${name} has no effect on PID 1`, async () => {
    const before = await line.ask("bootId");
    assert.equal(await line.ask(`signal ${number}`), "sent");
    await new Promise((resolve) => setTimeout(resolve, 500));
    assert.equal(await line.ask("bootId"), before);
  });
}

faultTest(
  "an exception in a timer and a rejected promise are only logged",
  async () => {
    const from = await consoleEnd();
    assert.equal(await line.ask("throw"), "thrown");
    await node.vm.until(/uncaught error: Error: thrown in a timer on purpose/, EVENT_MS, from);
    assert.equal(await line.ask("reject"), "rejected");
    await node.vm.until(/unhandled rejection: Error: rejected on purpose/, EVENT_MS, from);
    await node.machine.version({});
  },
);

faultTest("an exception in a service restarts it, and the other services are running", async () => {
  const from = await consoleEnd();
  const runs = Number(await line.ask("runs"));
  assert.equal(await line.ask("service"), "failed");
  await node.vm.until(/service\[faulty\].*the service was told to fail/, EVENT_MS, from);
  await until(async () => assert.equal(Number(await line.ask("runs")), runs + 1), EVENT_MS);
  const others = (await node.machine.serviceList({})).messages[0]?.services ?? [];
  for (const { id, state } of others) {
    if (!CLUSTER_SERVICES.includes(id)) assert.equal(state, "Running", id);
  }
});

faultTest(
  "a failing controller is retried until it succeeds, and each failure is logged",
  async () => {
    const from = await consoleEnd();
    const passes = Number(await line.ask("controller 3"));
    await until(async () => assert.equal(Number(await line.ask("passes")), passes + 1), EVENT_MS);
    let log = "";
    for await (
      const { bytes } of node.machine.logs({
        namespace: "system",
        id: "controller-runtime",
        tailLines: -1,
      })
    ) {
      log += new TextDecoder().decode(bytes);
    }
    const failures = log.match(/test\.FaultyController.*the controller was told to fail/g) ?? [];
    assert.equal(failures.length, 3, log);
    // machined can still restart a service.
    await node.machine.serviceRestart({ id: "timed" });
    await untilRestarted("timed", from);
  },
);

faultTest(
  "the node reboots by itself when the heap of PID 1 is exhausted",
  async () => {
    const before = await line.ask("bootId");
    const from = await consoleEnd();
    line.send("oom");
    // Usually V8 aborts, which panics the kernel and reboots. If the abort itself hangs, the
    // hardware watchdog resets the machine.
    await booted(from);
    assert.notEqual(await line.ask("bootId"), before);
  },
  { startsMachine: true },
);

faultTest("SIGINT to PID 1, as Ctrl-Alt-Del sends it, reboots", async () => {
  const before = await line.ask("bootId");
  const from = await consoleEnd();
  await line.ask("signal 2");
  await node.vm.until(/reboot requested by SIGINT/, EVENT_MS, from);
  await booted(from);
  assert.notEqual(await line.ask("bootId"), before);
}, { startsMachine: true, size: "long" });

faultTest("SIGTERM to PID 1 shuts the machine down", async () => {
  const from = await consoleEnd();
  await line.ask("signal 15");
  await node.vm.until(/shutdown requested by SIGTERM/, EVENT_MS, from);
  await node.vm.off(EVENT_MS);
});
