/**
 * Tests pools with a real etcd and API server. The controller manager uses the service account and
 * the permissions of its manifests. The nodes are fakes with a real API.
 *
 * @module
 */
// @size ci
import assert from "node:assert/strict";
import { join } from "node:path";
import { freePort, testsWith } from "$lib/etcd/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { SecureHttp } from "$lib/http/mod.ts";
import { Election, hasReason, KubeClient, KubeError, TYPES } from "$lib/kube/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import {
  CONTROLLER_MANAGER,
  CREDENTIALS,
  managerManifests,
  NAMESPACE,
  type Pool,
  POOLS,
  type PoolStatus,
  RETRY_ANNOTATION,
} from "$lib/pool/mod.ts";
import { buildInfo } from "$lib/version/mod.ts";
import { encodeKubeconfig } from "../../cmd/machined/kubernetes/secrets/pki.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import { type TestPki, testPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { CONTAINER } from "../../mkimage/assets/controller_manager.ts";
import { bundle } from "../../mkimage/bundle.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { deploy, pool, ready, RunningManager, until } from "./fleet_manager.ts";
import { FleetNode } from "./fleet_node.ts";

const ACCOUNTS = { apiVersion: "v1", plural: "serviceaccounts", namespaced: true };
const SECRETS = { apiVersion: "v1", plural: "secrets", namespaced: true };
const QUICK = { checkInterval: "1s", healthChecks: { settle: "1s" } };

/** Returns a client with a token of the deployment's service account, like in its pod. */
async function asManager(plane: RealControlPlane, admin: KubeClient): Promise<KubeClient> {
  const place = { namespace: NAMESPACE, name: CONTROLLER_MANAGER, subresource: "token" };
  const { status: { token } } = await admin.create<{ status: { token: string } }>(
    ...[ACCOUNTS, place, {
      apiVersion: "authentication.k8s.io/v1",
      kind: "TokenRequest",
      spec: {},
    }],
  );
  const { url, ca = "" } = plane.api;
  return new KubeClient({ url, ca, token: () => Promise.resolve(token) });
}

/** The controller manager as a process with the flags of its image. */
class Program implements AsyncDisposable {
  private constructor(
    readonly directory: string,
    readonly process: Deno.ChildProcess,
    readonly health: string,
  ) {}

  static async start(plane: RealControlPlane, pki: TestPki, port: number): Promise<Program> {
    const directory = await Deno.makeTempDir({ prefix: "fleet-" });
    const { url: server, ca = "", client = { crt: "", key: "" } } = plane.api;
    const kubeconfig = encodeKubeconfig({ cluster: "real", server, ca, client });
    await Deno.writeTextFile(join(directory, "kubeconfig"), kubeconfig, { mode: 0o600 });
    const talosconfig = testTalosconfig(pki, { endpoints: [] });
    await Deno.writeTextFile(join(directory, CREDENTIALS.key), talosconfig, { mode: 0o600 });
    const { tag, sha, built } = buildInfo();
    await bundle(
      ...[join(ROOT, "cmd", "controller-manager", "main.ts"), join(directory, "main.js")] as const,
      { tag, sha, built },
    );
    const [, ...flags] = CONTAINER.entrypoint.slice(0, -1)
      .map((flag) => flag.startsWith("--allow-read=") ? `--allow-read=${directory}` : flag);
    const healthPort = freePort();
    const process = new Deno.Command(Deno.execPath(), {
      args: [
        ...[...flags, join(directory, "main.js"), "--kubeconfig", join(directory, "kubeconfig")],
        ...["--credentials", directory, "--api-port", `${port}`, "--health-port", `${healthPort}`],
      ],
      clearEnv: true,
      env: CONTAINER.env ?? {},
      stderr: Deno.env.has("SHOW_CONTROL_PLANE") ? "inherit" : "null",
    }).spawn();
    return new Program(directory, process, `http://127.0.0.1:${healthPort}/healthz`);
  }

  /** Ends the process like the kubelet. Returns its exit code. */
  async end(): Promise<number> {
    this.process.kill("SIGTERM");
    return (await this.process.status).code;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      this.process.kill("SIGKILL");
    } catch {
      // The process has already exited.
    }
    await this.process.status;
    await Deno.remove(this.directory, { recursive: true });
  }
}

testsWith("etcd", "kube-apiserver")(
  "the controller manager upgrades pools with a real API server",
  async (test) => {
    await using plane = await RealControlPlane.start();
    using admin = plane.client();
    await deploy(admin);
    using kube = await asManager(plane, admin);
    const pki = await testPki();
    const identity = { ca: pki.ca.crt, cert: pki.client.crt, key: tlsKey(pki.client.key) };
    const port = freePort();
    const statusOf = async (name: string) =>
      (await admin.find<Pool>(POOLS, { name }))?.status as PoolStatus | undefined;
    const nodes: FleetNode[] = [];
    for (const at of [1, 2, 3, 4]) {
      const place = { name: `node-${at}`, host: `127.0.7.${at}`, port };
      nodes.push(await FleetNode.start({ ...place, pool: "workers", pki, kube: admin }));
    }
    const versions = () => nodes.map(({ version }) => version).join(" ");

    await test.step("the API server rejects invalid pools and names the field", async () => {
      for (
        const [spec, want] of [
          [{}, /spec.*set either version or channel/],
          [{ version: "v1.0.0", channel: "stable" }, /set either version or channel/],
          [{ version: "newest" }, /spec\.version.*should match/],
          [{ channel: "nightly" }, /spec\.channel: Unsupported value/],
          [{ version: "v1.0.0", concurrency: 0 }, /spec\.concurrency.*greater than or equal to 1/],
          [{ version: "v1.0.0", timeout: "soon" }, /spec\.timeout.*should match/],
          [
            { version: "v1.0.0", window: { start: "24:00", duration: "1h" } },
            /spec\.window\.start/,
          ],
          [{ version: "v1.0.0", window: { start: "23:00" } }, /spec\.window\.duration: Required/],
          [
            {
              version: "v1.0.0",
              waitFor: [{ apiVersion: "v1", kind: "Secret", expression: "true" }],
            },
            /spec\.waitFor.*Secrets cannot be used/,
          ],
          [{ version: "v1.0.0", repository: "a/b:c" }, /spec\.repository.*should match/],
        ] as [object, RegExp][]
      ) {
        await assert.rejects(admin.create(POOLS, {}, pool("bad", spec)), (error) => {
          assert.ok(error instanceof KubeError && error.status === 422, String(error));
          assert.match(error.message, want);
          return true;
        });
      }
    });

    await test.step("the service account can list pools and nodes, but cannot create pools, change nodes or read secrets", async () => {
      await kube.list(POOLS);
      await kube.list(TYPES.nodes);
      for (
        const attempt of [
          () => kube.create(POOLS, {}, pool("own", { version: "v1.0.0" })),
          () => kube.list(SECRETS),
          () => kube.list(TYPES.pods),
          () => kube.patch(TYPES.nodes, { name: "node-1" }, { spec: { unschedulable: true } }),
          () => kube.find(TYPES.leases, { namespace: "kube-system", name: "any" }),
        ]
      ) await assert.rejects(attempt(), (error) => hasReason(error, "Forbidden"));
    });

    await test.step("the pod meets the Pod Security standard of its namespace", async () => {
      const deployment = managerManifests({ image: "registry.test/controller-manager:v1" })
        .find(({ kind }) => kind === "Deployment")!;
      const { template } = deployment.spec as {
        template: { spec: { containers: { securityContext: object }[] } };
      };
      const create = async (name: string, spec: object) => {
        const pod = { apiVersion: "v1", kind: "Pod", metadata: { name }, spec };
        await admin.create(TYPES.pods, { namespace: NAMESPACE }, pod);
      };
      await create("as-deployed", template.spec);
      const [container] = template.spec.containers;
      const securityContext = { ...container?.securityContext, allowPrivilegeEscalation: true };
      await assert.rejects(
        create("with-more", { ...template.spec, containers: [{ ...container, securityContext }] }),
        /violates PodSecurity "restricted:latest": allowPrivilegeEscalation != false/,
      );
    });

    await test.step("the lease has one holder, and another instance acquires it when that one exits", async () => {
      const order: string[] = [];
      const run = (identity: string, signal: AbortSignal) =>
        new Election({
          kube,
          namespace: NAMESPACE,
          name: CONTROLLER_MANAGER,
          identity,
          periodMs: 100,
          log: () => {},
        }).hold(signal, async (held) => {
          order.push(identity);
          await new Promise<void>((resolve) => held.addEventListener("abort", () => resolve()));
        });
      const one = new AbortController();
      const two = new AbortController();
      const first = run("one", one.signal);
      await until("the first", () => Promise.resolve(order.length === 1));
      const second = run("two", two.signal);
      await new Promise((resolve) => setTimeout(resolve, 1_000));
      assert.deepEqual(order, ["one"]);
      one.abort();
      await first;
      await until("the second", () => Promise.resolve(order.length === 2));
      two.abort();
      await second;
      assert.deepEqual(order, ["one", "two"]);
    });

    await test.step("a rolling upgrade stops at the node that rolled back", async () => {
      nodes[2]!.fails = true;
      await admin.create(POOLS, {}, pool("workers", { version: "v2.0.0", ...QUICK }));
      const reboot = Promise.withResolvers<void>();
      nodes[0]!.held = reboot.promise;
      await using manager = new RunningManager(kube, identity, port);
      await until(
        "the log of the first node",
        () => Promise.resolve(manager.lines.includes("node-1: [talos] upgrade sequence: v2.0.0")),
      ).finally(reboot.resolve);
      const status = await until("a stop", async () => {
        const status = await statusOf("workers");
        return status?.failed === 1 && status;
      });
      assert.equal(versions(), "v2.0.0 v2.0.0 v1.0.0 v1.0.0");
      assert.deepEqual(
        status.nodes.map(({ name, phase, reason }) => [name, phase, reason]),
        [
          ["node-1", "Upgraded", undefined],
          ["node-2", "Upgraded", undefined],
          ["node-3", "Failed", "RolledBack"],
        ],
      );
      assert.deepEqual(nodes[3]!.asked, []);
      assert.deepEqual(nodes[2]!.asked, ["talos.invalid/installer:v2.0.0"]);
      assert.deepEqual([status.size, status.upToDate, status.inProgress], [4, 2, 0]);
      assert.equal(ready(status)?.reason, "Stopped");
      const stopped = status.conditions.find(({ type }) => type === "Stopped");
      assert.equal(stopped?.status, "True");
      assert.match(
        stopped?.message ?? "",
        /^node-3 was not upgraded to v2\.0\.0 \(RolledBack\): v2\.0\.0 was tried and failed/,
      );
      // The pool must stay stopped.
      await new Promise((resolve) => setTimeout(resolve, 2_000));
      assert.deepEqual(nodes[3]!.asked, []);
    });

    await test.step("the pool gets an event for each started, finished and failed upgrade", async () => {
      const { items } = await admin.list<{ reason: string; message: string }>(TYPES.events, {
        namespace: "default",
        fieldSelector: "involvedObject.name=workers",
      });
      assert.deepEqual(items.map(({ reason }) => reason).sort(), [
        ...["NodeFailed", "NodeUpgraded", "NodeUpgraded"],
        ...["UpgradeStarted", "UpgradeStarted", "UpgradeStarted"],
      ]);
      const failed = items.find(({ reason }) => reason === "NodeFailed");
      assert.match(failed?.message ?? "", /last log line: \[talos\] /);
    });

    await test.step("the API server returns the state of the pool in the table columns for kubectl get", async () => {
      using http = new SecureHttp(plane.api);
      const accept = "application/json;as=Table;v=v1;g=meta.k8s.io";
      const table = await http.json<{
        columnDefinitions: { name: string }[];
        rows: { cells: unknown[] }[];
      }>("GET", `/apis/${POOLS.apiVersion}/pools`, { headers: { accept } });
      const row = Object.fromEntries(
        table.columnDefinitions.map(({ name }, at) => [name, table.rows[0]?.cells[at]]),
      );
      assert.deepEqual(
        [row.Name, row.Target, row.Size, row["Up-To-Date"], row.Ready, row.Reason],
        ["workers", "v2.0.0", 4, 2, "False", "Stopped"],
      );
    });

    await test.step("the retry annotation resumes the upgrade, which survives restarts of the manager and the API server", async () => {
      nodes[2]!.fails = false;
      const reboot = Promise.withResolvers<void>();
      const pulled = Promise.withResolvers<void>();
      nodes[2]!.held = reboot.promise;
      nodes[3]!.pulled = pulled.promise;
      const metadata = { annotations: { [RETRY_ANNOTATION]: "1" } };
      await admin.patch(POOLS, { name: "workers" }, { metadata });
      const phaseIs = (name: string, phase: string) =>
        until(`${phase} of ${name}`, async () => {
          const record = (await statusOf("workers"))?.nodes.find((one) => one.name === name);
          return record?.phase === phase && record;
        });
      {
        await using _first = new RunningManager(kube, identity, port);
        await phaseIs("node-3", "Upgrading");
        await until("the request", () => Promise.resolve(nodes[2]!.asked.length === 2));
      }
      {
        await using second = new RunningManager(kube, identity, port);
        await until(
          "a log line about node-3",
          () => Promise.resolve(second.lines.some((line) => /node-3:/.test(line))),
        );
        await plane.withoutApi(async () => {
          reboot.resolve();
          await new Promise((resolve) => setTimeout(resolve, 2_000));
        });
        await phaseIs("node-4", "Requested");
        await until("the request", () => Promise.resolve(nodes[3]!.asked.length === 1));
      }
      await using _third = new RunningManager(kube, identity, port);
      // After the restart the manager repeats the request, and the node reports that it is busy.
      await until("a second request", () => Promise.resolve(nodes[3]!.asked.length === 2));
      pulled.resolve();
      const status = await until("the end", async () => {
        const status = await statusOf("workers");
        return ready(status)?.status === "True" && status;
      });
      assert.equal(versions(), "v2.0.0 v2.0.0 v2.0.0 v2.0.0");
      assert.equal(status.retry, "1");
      assert.deepEqual(nodes.map(({ asked }) => asked.length), [1, 1, 2, 2]);
      assert.equal(ready(status)?.message, "all nodes are running v2.0.0");
    });

    await test.step("a channel selects the newest release, and a rejected upgrade stops the pool", async () => {
      nodes[0]!.refuses = true;
      await admin.patch(POOLS, { name: "workers" }, {
        spec: { version: null, channel: "stable", concurrency: 2 },
      });
      const tags = ["v1.0.0", "v2.1.0", "v3.0.0-beta.0", "latest"];
      await using _manager = new RunningManager(kube, identity, port, tags);
      const status = await until("a stop", async () => {
        const status = await statusOf("workers");
        return status?.failed === 1 && status.inProgress === 0 && status;
      });
      assert.equal(status.targetVersion, "v2.1.0");
      assert.equal(versions(), "v2.0.0 v2.1.0 v2.0.0 v2.0.0");
      const record = status.nodes.find(({ phase }) => phase === "Failed");
      assert.deepEqual([record?.name, record?.reason], ["node-1", "Refused"]);
      assert.match(record?.message ?? "", /^Cannot use installer image/);
    });

    await test.step("a pool holds while a waitFor is false or cannot be read", async () => {
      await using _manager = new RunningManager(kube, identity, port);
      const holds = async (condition: object, pattern: RegExp) => {
        const spec = { version: "v2.1.0", channel: null, waitFor: [condition] };
        await admin.patch(POOLS, { name: "workers" }, { spec });
        await until(`${pattern}`, async () => {
          const { reason, message = "" } = ready(await statusOf("workers")) ?? {};
          return reason === "WaitingForCondition" && pattern.test(message);
        });
      };
      nodes[0]!.refuses = false;
      await holds({ apiVersion: "v1", kind: "Pod", expression: "true" }, /cannot list .*pods/);
      const expression = "'storage' in object.metadata.labels";
      await holds(
        { apiVersion: "v1", kind: "Node", name: "node-2", expression },
        /does not satisfy/,
      );
      assert.equal(versions(), "v2.0.0 v2.1.0 v2.0.0 v2.0.0");
      const metadata = { labels: { storage: "healthy" } };
      await admin.patch(TYPES.nodes, { name: "node-2" }, { metadata });
      await until("the end", async () => ready(await statusOf("workers"))?.status === "True");
      assert.equal(versions(), "v2.1.0 v2.1.0 v2.1.0 v2.1.0");
    });

    await test.step("the bundled manager upgrades a pool with its image's Deno permissions, and releases the lease on exit", async () => {
      const metadata = { annotations: { [RETRY_ANNOTATION]: "2" } };
      const spec = { version: "v2.2.0", concurrency: 4 };
      await admin.patch(POOLS, { name: "workers" }, { metadata, spec });
      await using program = await Program.start(plane, pki, port);
      const status = await until("the end", async () => {
        const status = await statusOf("workers");
        return status?.targetVersion === "v2.2.0" && ready(status)?.status === "True" && status;
      });
      assert.equal(versions(), "v2.2.0 v2.2.0 v2.2.0 v2.2.0");
      assert.equal(status.upToDate, 4);
      const lease = () =>
        admin.find<{ spec: { holderIdentity: string } }>(TYPES.leases, {
          namespace: NAMESPACE,
          name: CONTROLLER_MANAGER,
        });
      assert.match((await lease())?.spec.holderIdentity ?? "", /^outside_/);
      assert.equal(await (await fetch(program.health)).text(), "ok\n");
      assert.equal(await program.end(), 0);
      assert.equal((await lease())?.spec.holderIdentity, "");
    });

    for (const node of nodes) await node[Symbol.asyncDispose]();
  },
);

Deno.test("the permissions of the manager's image let it choose the CAs of its clients", async () => {
  await using directory = await tempDir();
  const module = join(ROOT, "lib", "http", "public_cas.ts");
  const script = join(directory.path, "main.ts");
  await Deno.writeTextFile(
    script,
    `import { publicCas, removeDefaultCas } from ${JSON.stringify(module)};
    removeDefaultCas();
    console.log(publicCas().length);`,
  );
  const args = [...CONTAINER.entrypoint.slice(1, -1), script];
  const { stdout, stderr } = await new Deno.Command(Deno.execPath(), { args }).output();
  const decoder = new TextDecoder();
  assert.ok(parseInt(decoder.decode(stdout)) > 100, decoder.decode(stderr));
});
