/** Two clients outside a cluster: one writes numbered objects, and one calls an application. */
import assert from "node:assert/strict";
import { pollUntil } from "$lib/clock/mod.ts";
import { shopObject } from "./_shop.ts";
import { type ContainerCluster, eventually, VIP } from "./containers.ts";

const NODE_PORT = 30080;
/** Publishes the shop's web server on the node port that the caller uses. */
export const PUBLIC_SERVICE = shopObject("v1", "Service", "public", {
  spec: {
    type: "NodePort",
    selector: { app: "web" },
    ports: [{ port: 8080, nodePort: NODE_PORT }],
  },
});
const CONFIG_MAPS = "/api/v1/namespaces/default/configmaps";
const CURL = ["curl", "--noproxy", "*", "--silent", "--fail", "--max-time", "5"];

/** Repeats a request every second, and measures the longest time between two successes. */
class Client {
  #longestGapMs = 0;
  #lastSuccessMs = performance.now();
  readonly running: Promise<unknown>;

  constructor(request: () => Promise<boolean>, signal: AbortSignal) {
    const repeat = async () => {
      if (await request()) this.#recordSuccess();
      return false;
    };
    this.running = pollUntil(repeat, { pauseMs: 1_000, signal }).catch(() => {});
  }

  #recordSuccess(): void {
    const now = performance.now();
    this.#longestGapMs = Math.max(this.#longestGapMs, now - this.#lastSuccessMs);
    this.#lastSuccessMs = now;
  }

  /** Waits for the next success. Returns the longest gap since the previous call, in seconds. */
  async takeLongestGap(): Promise<number> {
    const since = performance.now();
    await eventually(async () => assert.ok(this.#lastSuccessMs > since), 120_000);
    const gapMs = this.#longestGapMs;
    this.#longestGapMs = 0;
    return Math.round(gapMs / 1_000);
  }
}

export class Traffic implements AsyncDisposable {
  readonly #acknowledged = new Set<string>();
  readonly #stop = new AbortController();
  readonly #writer: Client;
  readonly #caller: Client;
  #count = 0;

  private constructor(private readonly cluster: ContainerCluster, target: readonly string[]) {
    this.#writer = new Client(() => this.#write(target), this.#stop.signal);
    this.#caller = new Client(() => this.#call(), this.#stop.signal);
  }

  /** Starts both clients. The writer uses the cluster endpoint and kubectl's credentials. */
  static async start(cluster: ContainerCluster, endpoint = VIP): Promise<Traffic> {
    const text = await cluster.kubectl.print(["config", "view", "--raw", "-o", "json"]);
    const { clusters: [{ cluster: server }], users: [{ user }] } = JSON.parse(text);
    const file = (name: string, base64: string) => cluster.user.file(name, atob(base64));
    return new Traffic(cluster, [
      ...["--cacert", await file("ca.crt", server["certificate-authority-data"])],
      ...["--cert", await file("admin.crt", user["client-certificate-data"])],
      ...["--key", await file("admin.key", user["client-key-data"])],
      `https://${endpoint}:6443${CONFIG_MAPS}`,
    ]);
  }

  /** @param target curl's flags for the credentials, and the URL */
  async #write(target: readonly string[]): Promise<boolean> {
    const name = `write-${++this.#count}`;
    const body = ["--json", JSON.stringify({ metadata: { name } })];
    const { code } = await this.cluster.inNetwork([...CURL, ...body, ...target]);
    if (code === 0) this.#acknowledged.add(name);
    return code === 0;
  }

  /** Tries the node port on one worker after another, as a load balancer would. */
  async #call(): Promise<boolean> {
    for (const worker of this.cluster.workers) {
      const url = `http://${worker}:${NODE_PORT}/`;
      const { stdout } = await this.cluster.inNetwork([...CURL, "--connect-timeout", "1", url]);
      if (stdout.trim() === "ok") return true;
    }
    return false;
  }

  /**
   * Returns a line with the longest gaps since the previous check.
   *
   * @throws {Error} if an acknowledged write is lost, or a client no longer succeeds
   */
  async check(): Promise<string> {
    const writeGap = await this.#writer.takeLongestGap();
    const callGap = await this.#caller.takeLongestGap();
    const acknowledged = new Set(this.#acknowledged);
    const names = "jsonpath={.items[*].metadata.name}";
    const stored = await this.cluster.kubectl.print(["get", "configmaps", "-o", names]);
    assert.deepEqual([...acknowledged.difference(new Set(stored.split(" ")))], []);
    return `all ${acknowledged.size} acknowledged writes are stored; ` +
      `longest gap between writes ${writeGap} s, between calls ${callGap} s`;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await Promise.all([this.#writer.running, this.#caller.running]);
  }
}
