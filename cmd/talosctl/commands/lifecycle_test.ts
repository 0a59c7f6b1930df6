import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { execute } from "$lib/cli/mod.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";
import {
  responsesPerNode,
  targetNodes,
  TestNode,
  type TestPki,
  testPki,
  testTalosconfig,
} from "../testing/cluster.ts";
import { testRoutes } from "../testing/machine.ts";

/** Nothing listens here, as on a node that reboots. */
const REBOOTING = "127.0.0.1:1";

const RESET = "the reset has started; the node will shut down when it finishes\n";

/** These nodes have no Kubernetes, and never stop. */
const RESET_NOW = ["reset", "--graceful=false", "--wait=false"];

/** The answer that the user types on a terminal. Undefined without a terminal. */
let answer: string | undefined;

/** Runs talosctl with a context for `target`. Returns the exit code and the errors. */
async function run(
  pki: TestPki,
  target: Parameters<typeof testTalosconfig>[1],
  ...args: string[]
): Promise<string> {
  const home = await Deno.makeTempDir();
  const path = `${home}/talosconfig`;
  await Deno.writeTextFile(path, testTalosconfig(pki, target));
  let errors = "";
  const output = { out: () => {}, err: (text: string) => void (errors += text) };
  const host = {
    ...denoHost({ HOME: home }, output),
    interactive: answer !== undefined,
    stdinLine: () => Promise.resolve(answer ?? ""),
  };
  const program = talosctl(output, host);
  const code = await execute(program, ["--talosconfig", path, ...args], output);
  await Deno.remove(home, { recursive: true });
  return `${code} ${errors}`;
}

Deno.test("commands that change a node do not call the second endpoint if the first is down", async () => {
  const pki = await testPki();
  let resets = 0;
  await using second = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      reset(_request, { requestHeader }) {
        resets++;
        return { messages: responsesPerNode(requestHeader, {}) };
      },
    });
  });
  const target = { endpoints: [REBOOTING, second.endpoint] };
  const refused = `1 Cannot reach ${REBOOTING}: connection refused\n`;
  for (const args of [["upgrade"], ["bootstrap"], ["reboot"]]) {
    assert.equal(await run(pki, target, ...args), refused, args[0]);
  }
  assert.equal(await run(pki, target, "apply-config", "--confirm"), refused);
  assert.equal(await run(pki, target, "service", "kubelet", "restart"), refused);
  assert.equal(resets, 0);
  assert.equal(await run(pki, target, "version"), "0 ", "any endpoint may answer a query");
  const named = await run(pki, target, "-n", "10.0.0.2", ...RESET_NOW);
  assert.ok(named.endsWith(`10.0.0.2: ${RESET}`), "any endpoint forwards to a named node");
  assert.equal(resets, 1);
});

Deno.test("talosctl upgrade --wait reports why a machine without releases cannot be upgraded", async () => {
  const pki = await testPki();
  const reason = "Cannot upgrade: this machine was not started from an installed release";
  await using node = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      upgrade() {
        throw new ConnectError(reason, Code.FailedPrecondition);
      },
    });
    router.service(ResourceService, {
      get() {
        throw new ConnectError("resource doesn't exist", Code.NotFound);
      },
    });
  });
  const errors = await run(pki, { endpoints: [node.endpoint] }, "upgrade", "--wait");
  assert.match(errors, new RegExp(`^1 .*${reason}\\n$`, "s"));
});

Deno.test("talosctl upgrade --force follows the repair of a machine that was started from a USB drive", async () => {
  const pki = await testPki();
  let isRepaired = false;
  await using node = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      upgrade(_request, { requestHeader }) {
        isRepaired = true;
        return { messages: responsesPerNode(requestHeader, { ack: "Upgrade accepted" }) };
      },
      async *read() {
        yield { bytes: new TextEncoder().encode("boot-2\n") };
      },
    });
    router.service(ResourceService, {
      get(_request, { requestHeader }) {
        if (!isRepaired) throw new ConnectError("resource doesn't exist", Code.NotFound);
        const status = { version: "v0.2.0", slot: "A", state: "permanent", other: "", message: "" };
        const yaml = new TextEncoder().encode(JSON.stringify(status));
        return { messages: responsesPerNode(requestHeader, { resource: { spec: { yaml } } }) };
      },
    });
  });
  const target = { endpoints: [node.endpoint] };
  const errors = await run(pki, target, "upgrade", "--force");
  assert.match(errors, /^0 .*v0\.2\.0 in slot A is permanent\n$/s);
});

Deno.test("talosctl reset asks on a terminal before it erases nodes that only the context names", async () => {
  const pki = await testPki();
  let resets = 0;
  await using node = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      reset(_request, { requestHeader }) {
        resets++;
        return { messages: responsesPerNode(requestHeader, {}) };
      },
    });
  });
  const target = { endpoints: [node.endpoint], nodes: ["10.0.0.2", "10.0.0.3"] };
  const question = "This will erase the system disk on 10.0.0.2, 10.0.0.3. Continue? [y/N]\n";
  const reset = async (...flags: string[]) =>
    (await run(pki, target, ...flags, ...RESET_NOW)).replace(/warning: .*\n/, "");
  answer = "";
  assert.match(await reset(), /^1 This will erase .*\nNothing was erased; /);
  assert.equal(resets, 0);
  answer = "y";
  assert.equal(await reset(), `0 ${question}10.0.0.2, 10.0.0.3: ${RESET}`);
  assert.equal(await reset("-n", "10.0.0.2"), `0 10.0.0.2: ${RESET}`);
  answer = undefined;
  assert.match(await reset(), /^1 reset needs --nodes/, "scripts do not have a terminal");
  assert.equal(resets, 3, "one per node");
});

Deno.test("talosctl apply-config does not send the configuration of one machine to all nodes of the context", async () => {
  const pki = await testPki();
  const changed: string[] = [];
  await using node = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      applyConfiguration(_request, { requestHeader }) {
        changed.push(...targetNodes(requestHeader));
        return { messages: responsesPerNode(requestHeader, {}) };
      },
    });
  });
  const target = { endpoints: [node.endpoint], nodes: ["10.0.0.2", "10.0.0.3"] };
  const file = await Deno.makeTempFile();
  await Deno.writeTextFile(file, "machine: {network: {hostname: master-1}}\ncluster: {}\n");
  const apply = ["apply-config", "--file", file];
  assert.match(await run(pki, target, ...apply), /would share the name master-1/);
  assert.deepEqual(changed, []);
  await run(pki, target, "-n", "10.0.0.2", ...apply);
  assert.deepEqual(changed, ["10.0.0.2"]);
  await Deno.remove(file);
});

Deno.test("talosctl refuses an empty --nodes, such as from an unset variable, even if the context has nodes", async () => {
  const pki = await testPki();
  const refused = "1 --nodes is empty: give it a value, or omit it\n";
  for (const flag of [["-n", ""], ["--nodes="]]) {
    const errors = await run(pki, { endpoints: [REBOOTING] }, ...flag, "reset");
    assert.equal(errors, `${refused}See "talosctl reset --help".\n`);
  }
  const target = { endpoints: [REBOOTING], nodes: ["10.0.0.2"] };
  assert.match(await run(pki, target, "-n", "", "reset"), /^1 --nodes is empty/);
});

Deno.test("talosctl upgrade --parallel calls each control plane through its own endpoint, since the others reboot", async () => {
  const pki = await testPki();
  const controlPlanes = ["cp-1", "cp-2", "cp-3", "cp-4"];
  const calls = new Map<string, string>();
  await using endpoints = new AsyncDisposableStack();
  const started = await Promise.all(controlPlanes.map((own) =>
    TestNode.start(pki, (router) => {
      testRoutes(router, {
        hostname(_request, { requestHeader }) {
          const [hostname = own] = targetNodes(requestHeader);
          return { messages: responsesPerNode(requestHeader, { hostname }) };
        },
        upgrade(_request, { requestHeader }) {
          calls.set(targetNodes(requestHeader).join(), own);
          return { messages: responsesPerNode(requestHeader, { ack: "Upgrade accepted" }) };
        },
      });
    })
  ));
  const target = {
    endpoints: [REBOOTING, ...started.map((node) => endpoints.use(node).endpoint)],
    nodes: [...controlPlanes, "worker"],
  };
  // talosctl shuffles the endpoints, so a single run could pass by chance.
  for (let runs = 0; runs < 3; runs++) {
    calls.clear();
    assert.match(await run(pki, target, "upgrade", "--parallel", "--wait=false"), /^0 /);
    assert.deepEqual(controlPlanes.map((node) => calls.get(node)), controlPlanes);
    assert.ok(calls.has("worker"));
  }
});

Deno.test("talosctl bootstrap --recover-from waits until a booting node has loaded etcd", async () => {
  const pki = await testPki();
  let lists = 0;
  await using node = await TestNode.start(pki, (router) => {
    testRoutes(router, {
      serviceList: () => ({ messages: [{ services: lists++ > 0 ? [{ id: "etcd" }] : [] }] }),
      etcdRecover() {
        throw new ConnectError(`uploaded after ${lists} checks`, Code.Aborted);
      },
    });
    const yaml = new TextEncoder().encode("stage: booting");
    router.service(ResourceService, {
      get: () => ({ messages: [{ resource: { spec: { yaml } } }] }),
    });
  });
  const args = ["bootstrap", "--force", "--recover-from", import.meta.filename!];
  const errors = await run(pki, { endpoints: [node.endpoint] }, ...args);
  assert.match(errors, /the node is still booting\n.*uploaded after 2 checks/s);
});
