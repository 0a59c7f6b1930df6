/** A cluster from a folder with a small application, which judges the runs that change it. */
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import type { RunResult } from "../../cmd/talosctl/rollout/result.ts";
import { TOOLS, toolsImage } from "../addons/images.ts";
import { Operator } from "./_sync.ts";
import { ContainerCluster, type ContainerClusterOptions, eventually } from "./containers.ts";

export const WORKERS = ["test-worker-1", "test-worker-2"] as const;
/** Controllers can need two minutes to notice an API server that has restarted twice. */
const WORKS_MS = 150_000;

/** An object in the namespace `shop`. */
export interface ShopObject {
  readonly kind: string;
  readonly metadata: { readonly name: string };
}

export interface WorkloadOptions {
  /** Default: Deployment. */
  readonly kind?: "DaemonSet" | "StatefulSet";
  readonly replicas?: number;
  /** For the shell. Default: it sleeps. */
  readonly script?: string;
  /** A script that says whether the pod is ready. */
  readonly probe?: string;
  /** More fields of the pod's spec, and of its container. */
  readonly pod?: object;
  readonly container?: object;
}

export function workload(name: string, options: WorkloadOptions = {}): ShopObject {
  const { kind = "Deployment", replicas = 1, script = "exec sleep 86400", probe } = options;
  const labels = { app: name };
  const timing = { periodSeconds: 2, failureThreshold: 2, timeoutSeconds: 5 };
  const container = {
    name,
    image: TOOLS,
    imagePullPolicy: "IfNotPresent",
    command: ["sh", "-c", script],
    ...probe && { readinessProbe: { exec: { command: ["sh", "-c", probe] }, ...timing } },
    ...options.container,
  };
  const pod = { terminationGracePeriodSeconds: 1, containers: [container], ...options.pod };
  const spec = {
    ...kind !== "DaemonSet" && { replicas },
    selector: { matchLabels: labels },
    template: { metadata: { labels }, spec: pod },
  };
  return shopObject("apps/v1", kind, name, { spec });
}

/** A pod of `slowlyProbed()` fails its probe on a node that has this patch. */
export const BREAKS_SLOW_PROBE = { machine: { sysctls: { "net.ipv4.tcp_retries2": "7" } } };

/** Returns a DaemonSet whose readiness probe is as slow as Cilium's, unless `timing` differs. */
export function slowlyProbed(name: string, timing: object = {}, script = "true"): ShopObject {
  const command = ["sh", "-c", `${script} && test $(cat /proc/sys/net/ipv4/tcp_retries2) != 7`];
  const readinessProbe = { exec: { command }, periodSeconds: 30, timeoutSeconds: 5, ...timing };
  return workload(name, {
    kind: "DaemonSet",
    pod: { hostNetwork: true },
    container: { readinessProbe },
  });
}

export function shopObject(apiVersion: string, kind: string, name: string, rest = {}): ShopObject {
  const object = { apiVersion, kind, metadata: { name, namespace: "shop" }, ...rest };
  return object;
}

/** Returns a script that serves a page at this port or address. */
export function webServer(listen: string): string {
  return `mkdir -p /www; echo ok > /www/index.html; exec httpd -f -p "${listen}" -h /www`;
}

export const CALLS_WEB = "timeout 3 wget -qO /dev/null http://web/";

const APPLICATION = [
  workload("web", { replicas: 2, script: webServer("8080") }),
  shopObject("v1", "Service", "web", {
    spec: { selector: { app: "web" }, ports: [{ port: 80, targetPort: 8080 }] },
  }),
  workload("client", { probe: CALLS_WEB }),
];

export class Shop implements AsyncDisposable {
  readonly operator: Operator;

  constructor(readonly cluster: ContainerCluster) {
    this.operator = new Operator(cluster);
  }

  /** Creates control planes and two workers with `sync`, and starts the application. */
  static create(masters = 3): Promise<Shop> {
    return Shop.start({ blank: true, masters, workers: 2 });
  }

  /**
   * Creates a cluster, and starts the application.
   *
   * @param files further files for the folder of blank nodes, by their names
   */
  static async start(
    options: ContainerClusterOptions,
    files: Readonly<Record<string, object>> = {},
  ): Promise<Shop> {
    await using stack = new AsyncDisposableStack();
    const directory = await Deno.makeTempDir({ prefix: "shop-" });
    const built = [await toolsImage(directory), ...options.built ?? []];
    const cluster = await ContainerCluster.create({ ...options, built })
      .finally(() => Deno.remove(directory, { recursive: true }));
    const shop = stack.use(new Shop(cluster));
    if (options.blank) {
      for (const [name, content] of Object.entries(files)) shop.operator.write(name, content);
      await shop.operator.sync(["--new", cluster.names.join()]);
      await cluster.fetchKubeconfig();
    }
    await shop.open();
    stack.move();
    return shop;
  }

  /** Starts the application. */
  async open(): Promise<void> {
    const { kubectl } = this.cluster;
    await kubectl.print(["create", "namespace", "shop"]);
    await kubectl.print(["label", "ns", "shop", "pod-security.kubernetes.io/enforce=privileged"]);
    await this.apply(APPLICATION);
    await this.untilReady(APPLICATION);
  }

  kubectl(...args: string[]): Promise<string> {
    return this.cluster.kubectl.print(["-n", "shop", ...args]);
  }

  /** Creates objects. Disposing of the result deletes them. */
  async apply(objects: readonly ShopObject[]): Promise<AsyncDisposable> {
    const list = JSON.stringify({ apiVersion: "v1", kind: "List", items: objects });
    const send = (...args: string[]) =>
      eventually(async () => {
        if (objects.length === 0) return;
        const { code, stderr } = await this.cluster.kubectl.run([...args, "-f", "-"], list);
        assert.equal(code, 0, stderr);
      }, WORKS_MS);
    await send("apply");
    return { [Symbol.asyncDispose]: () => send("delete", "--ignore-not-found", "--wait=false") };
  }

  /** Waits until the workloads among these objects have all their pods. */
  untilReady(objects: readonly ShopObject[], limitMs = WORKS_MS): Promise<void> {
    const names = objects.filter(({ kind }) => /^(Deployment|\w+Set)$/.test(kind))
      .map(({ kind, metadata }) => `${kind}/${metadata.name}`);
    return eventually(async () => {
      for (const name of names) {
        const { spec, status } = JSON.parse(await this.kubectl("get", name, "-o", "json"));
        const wanted = spec.replicas ?? Math.max(1, status.desiredNumberScheduled);
        assert.equal(status.readyReplicas ?? status.numberReady, wanted, `${name} lacks pods`);
      }
    }, limitMs);
  }

  /** Waits until pods that have just become ready are old enough for a trial to require them. */
  untilRequired(): Promise<void> {
    return systemClock.sleep(120_000);
  }

  /** Waits until the pods of deleted workloads are gone, so that their files can be removed. */
  untilGone(objects: readonly ShopObject[]): Promise<void> {
    const apps = objects.map(({ metadata }) => metadata.name);
    return eventually(async () => {
      if (apps.length === 0) return;
      assert.equal(await this.kubectl("get", "pods", "-l", `app in (${apps})`, "-o", "name"), "");
    }, WORKS_MS);
  }

  /**
   * Checks that the application and `existing` are ready, and that `fresh` and a new client start.
   *
   * @throws {Error} if not
   */
  async works(
    existing: readonly ShopObject[] = [],
    fresh: readonly ShopObject[] = [],
  ): Promise<void> {
    await this.untilReady([...APPLICATION, ...existing], 10_000);
    const name = `new-${crypto.randomUUID().slice(0, 8)}`;
    const added = [workload(name, { probe: CALLS_WEB }), ...fresh];
    await using _ = await this.apply(added);
    await this.untilReady(added, 60_000);
  }

  /** Runs a command that changes several nodes. Only the end `done` may have the status 0. */
  async run(...words: string[]): Promise<RunResult & { readonly text: string }> {
    const { code, text, stdout } = await this.operator.run([...words, "-o", "json"]);
    const result: RunResult = JSON.parse(stdout);
    assert.equal(code === 0, result.end === "done", text);
    assert.match(text, new RegExp(`^${result.end}: .*\\n?$`, "im"));
    return { ...result, text };
  }

  sync(...flags: string[]): ReturnType<Shop["run"]> {
    return this.run("sync", "--yes", "--timeout", "6m", ...flags);
  }

  /** Runs the commands that a run has printed. */
  async follow(commands: readonly string[]): Promise<void> {
    for (const command of commands) {
      const [program, ...args] = command.split(" ");
      if (program === "kubectl") await this.cluster.kubectl.print(args);
      else await this.operator.expect(0, ...args);
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.cluster[Symbol.asyncDispose]();
  }
}

let shop: Shop | undefined;

type ShopTest = (shop: Shop) => Promise<void>;

/**
 * Returns a function that runs a test on a `Shop` with two workers. Consecutive tests of a file
 * share it if they ask for the same number of control planes. The default is one, and then the
 * workers are 10.0.2.16 and 10.0.2.17.
 */
export function sharedShop(): (test: ShopTest, masters?: 1 | 3) => () => Promise<void> {
  const destroy = async () => {
    await shop?.[Symbol.asyncDispose]();
    shop = undefined;
  };
  Deno.test.afterAll(destroy);
  return (test, masters = 1) => async () => {
    if (shop?.cluster.nodes.length !== masters + WORKERS.length) await destroy();
    shop ??= await Shop.create(masters);
    try {
      await test(shop);
    } catch (error) {
      // The test has removed its files, so this reverts what it has left on the nodes.
      const reset = shop.operator.sync(["--force", "--skip-workload-check"]);
      await reset.then(() => shop!.works()).catch(destroy);
      throw error;
    }
  };
}
