// @isolated It removes the default CAs, as machined does.
import assert from "node:assert/strict";
import { Code, ConnectError, createClient, createRouterTransport } from "@connectrpc/connect";
import { removeDefaultCas } from "$lib/http/public_cas.ts";
import { createCa, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import {
  ContainerState,
  NamespaceMode,
  PodSandboxState,
  RuntimeService,
} from "$proto/runtime/runtime_pb.ts";
import { PRE_STOP_ANNOTATION, type StopOrder, stopPods } from "./stop_pods.ts";

removeDefaultCas();

function withPreStop<T extends { annotations: object }>(container: T, hook: object): T {
  const handler = JSON.stringify(hook);
  return {
    ...container,
    annotations: { ...container.annotations, [PRE_STOP_ANNOTATION]: handler },
  };
}

function setUp(fail?: string, hook: object = { exec: { command: ["/bin/drain"] } }) {
  const calls: string[] = [];
  const pod = (id: string, state = PodSandboxState.SANDBOX_READY) => ({
    id,
    state,
    metadata: { namespace: "default", name: id },
  });
  const container = (id: string, podSandboxId: string, grace?: string) => ({
    id,
    podSandboxId,
    state: ContainerState.CONTAINER_RUNNING,
    annotations: grace === undefined ? {} : { "io.kubernetes.pod.terminationGracePeriod": grace },
  });
  const transport = createRouterTransport(({ service }) =>
    service(RuntimeService, {
      listPodSandbox: () => ({
        items: [pod("net"), pod("web"), pod("gone", PodSandboxState.SANDBOX_NOTREADY)],
      }),
      listContainers: () => ({
        containers: [
          container("net-a", "net"),
          withPreStop(container("web-a", "web", "5"), hook),
          container("web-b", "web", "600"),
          { ...container("web-old", "web"), state: ContainerState.CONTAINER_EXITED },
        ],
      }),
      podSandboxStatus: ({ podSandboxId }) => {
        if (podSandboxId === fail) throw new ConnectError("no shim", Code.Unknown);
        const network = podSandboxId === "net" ? NamespaceMode.NODE : NamespaceMode.POD;
        return { status: { linux: { namespaces: { options: { network } } } } };
      },
      execSync({ containerId, cmd, timeout }) {
        calls.push(`${cmd} in ${containerId} within ${timeout} s`);
        return { exitCode: 1 };
      },
      stopContainer({ containerId, timeout }) {
        if (containerId === fail) throw new ConnectError("stuck", Code.Internal);
        calls.push(`container ${containerId} in ${timeout} s`);
        return {};
      },
      stopPodSandbox({ podSandboxId }) {
        calls.push(`pod ${podSandboxId}`);
        return {};
      },
    })
  );
  const lines: string[] = [];
  const stop = () =>
    stopPods(createClient(RuntimeService, transport), {
      limitMs: 60_000,
      log: (line) => lines.push(line),
      signal: new AbortController().signal,
    });
  return { calls, lines, stop };
}

Deno.test("stopPods() stops pods with their own network first, after the preStop hook and within the grace period", async () => {
  const { calls, lines, stop } = setUp();
  await stop();
  assert.ok(lines.includes("pod default/web: the preStop hook exited with code 1"));
  assert.deepEqual(calls, [
    "/bin/drain in web-a within 5 s",
    "container web-b in 60 s",
    "container web-a in 5 s",
    "pod web",
    "container net-a in 30 s",
    "pod net",
  ]);
});

Deno.test("stopPods() logs a pod that cannot be stopped, and continues", async () => {
  const { calls, lines, stop } = setUp("web-a");
  await stop();
  assert.ok(lines.some((line) => /^Cannot stop pod default\/web: .*stuck/.test(line)));
  assert.equal(calls.at(-1), "pod net");
});

Deno.test("stopPods() stops all pods even if the status of one cannot be read", async () => {
  const { calls, lines, stop } = setUp("web");
  await stop();
  assert.ok(
    lines.some((line) =>
      /^Cannot read the network status of pod default\/web: .*no shim/.test(line)
    ),
  );
  assert.deepEqual(calls.filter((call) => call.startsWith("pod")), ["pod web", "pod net"]);
});

Deno.test("stopPods() calls preStop hooks over HTTPS without verifying the certificate, and follows redirects", async () => {
  const now = new Date();
  const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["pod"] }, now });
  const leaf = { ca, sans: sans(["pod.test"]), now, lifetimeMs: 3_600_000 };
  const { crt, key } = await issueServerLeaf(leaf);
  const seen: string[] = [];
  const tls = { cert: crt, key: tlsKey(key) };
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, ...tls, onListen() {} },
    ({ url, headers }) => {
      const { pathname } = new URL(url);
      seen.push(`${pathname} ${headers.get("x-reason")}`);
      return pathname === "/stop"
        ? new Response(null, { status: 301, headers: { location: "/stop/" } })
        : new Response("stopping");
    },
  );
  const httpHeaders = [{ name: "X-Reason", value: "reboot" }];
  const where = { host: "127.0.0.1", port: server.addr.port, path: "/stop", scheme: "HTTPS" };
  const { lines, stop } = setUp(undefined, { httpGet: { ...where, httpHeaders } });
  await stop();
  assert.deepEqual(seen, ["/stop reboot", "/stop/ reboot"], lines.join("\n"));
});

Deno.test("stopPods() does not follow the redirect of a preStop hook to another host", async () => {
  const seen: string[] = [];
  await using other = Deno.serve({ hostname: "127.0.0.2", port: 0, onListen() {} }, ({ url }) => {
    seen.push(url);
    return new Response();
  });
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    () => Response.redirect(`http://127.0.0.2:${other.addr.port}/`),
  );
  const httpGet = { host: "127.0.0.1", port: server.addr.port };
  const { lines, stop } = setUp(undefined, { httpGet });
  await stop();
  assert.deepEqual(seen, []);
  assert.deepEqual(lines, ["pod default/web stopped", "pod default/net stopped"]);
});

Deno.test("stopPods() stops a container whose preStop hook does not respond", async () => {
  const late = Promise.withResolvers<Response>();
  const where = { hostname: "127.0.0.1", port: 0, onListen() {} };
  await using server = Deno.serve(where, () => late.promise);
  const httpGet = { host: "127.0.0.1", port: server.addr.port };
  const { calls, lines, stop } = setUp(undefined, { httpGet });
  await stop();
  late.resolve(new Response());
  assert.ok(
    lines.includes("pod default/web: the preStop hook's HTTP request timed out"),
    `${lines}`,
  );
  assert.ok(calls.includes("container web-a in 2 s"), `${calls}`);
});

/** Stops pods on the host network with these containers. Each container takes a moment to exit. */
async function stepsOf(pods: Record<string, string[]>, orders: Record<string, StopOrder>) {
  const steps: string[] = [];
  const annotations = { "io.kubernetes.pod.terminationGracePeriod": "86400" };
  const transport = createRouterTransport(({ service }) =>
    service(RuntimeService, {
      listPodSandbox: () => ({
        items: Object.keys(pods).map((id) => ({
          id,
          metadata: { uid: id },
          state: PodSandboxState.SANDBOX_READY,
          annotations: { "kubernetes.io/config.source": id === "static" ? "file" : "api" },
        })),
      }),
      listContainers: () => ({
        containers: Object.entries(pods).flatMap(([podSandboxId, names]) =>
          names.map((name) => ({
            id: name,
            podSandboxId,
            metadata: { name },
            annotations,
            state: ContainerState.CONTAINER_RUNNING,
          }))
        ),
      }),
      podSandboxStatus: () => ({
        status: { linux: { namespaces: { options: { network: NamespaceMode.NODE } } } },
      }),
      async stopContainer({ containerId, timeout }) {
        steps.push(`${containerId} gets ${Math.round(Number(timeout) / 3_600)} h`);
        await new Promise((resolve) => setTimeout(resolve, 10));
        steps.push(`${containerId} exits`);
        return {};
      },
      stopPodSandbox: () => ({}),
    })
  );
  await stopPods(createClient(RuntimeService, transport), {
    orderOf: (uid) => orders[uid],
    afterGroup: async (running) => void steps.push(`unmount all but [${[...running]}]`),
    log() {},
    signal: new AbortController().signal,
  });
  return steps;
}

Deno.test("stopPods() stops pods by priority with their whole grace period, and unmounts in between", async () => {
  const pods = { static: ["api"], storage: ["server"], writer: ["app"] };
  assert.deepEqual(await stepsOf(pods, { storage: { priority: 2_000_001_000, sidecars: [] } }), [
    ...["app gets 24 h", "app exits", "unmount all but [static,storage]"],
    ...["server gets 24 h", "server exits", "unmount all but [static]"],
    ...["api gets 24 h", "api exits", "unmount all but []"],
  ]);
});

Deno.test("stopPods() stops sidecars after the other containers, the last one first", async () => {
  const order = { priority: 0, sidecars: ["proxy", "logs"] };
  assert.deepEqual(await stepsOf({ web: ["proxy", "logs", "app"] }, { web: order }), [
    ...["app", "logs", "proxy"].flatMap((name) => [`${name} gets 24 h`, `${name} exits`]),
    "unmount all but []",
  ]);
});
