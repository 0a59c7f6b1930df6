import assert from "node:assert/strict";
import { createConnection } from "node:net";
import { fileURLToPath } from "node:url";
import { type Client, createClient, type Transport } from "@connectrpc/connect";
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node";
import { output } from "$ffi/testing.ts";
import { eventually } from "$lib/clock/testing.ts";
import { followFeed, readHealthLine } from "$lib/daemon/mod.ts";
import { problemId } from "$lib/problems/mod.ts";
import { type NetworkStatus, readNetworkStatus } from "$lib/resources/mod.ts";
import { UIDS } from "$lib/role/paths.ts";
import { Health, ReadyCheck_ReadyStatus } from "$proto/health/health_pb.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { sentSettings, type SomeSettings } from "../testing.ts";

const root = fileURLToPath(new URL("../../../", import.meta.url));

/** MAC address of the node's `eth0`. */
export const NODE_MAC = "52:54:00:12:34:56";

/** Maximum time for one step on a busy machine. */
const TIMEOUT_MS = 120_000;

/** Retries until `done` returns a truthy value, and returns it. */
export async function until<T>(done: () => Promise<T>, timeoutMs = TIMEOUT_MS): Promise<T> {
  return await eventually(async () => await done() || false, { limitMs: timeoutMs, pauseMs: 100 });
}

/** Returns which link type the kernel lacks, or undefined. Needs root and `ip`. */
export function lacksLinks(...kinds: string[]): string | undefined {
  const lacking = kinds.find((kind) => {
    const make = kind === "vlan"
      ? "ip link add eth0 type veth && ip link add link eth0 name probe0 type vlan id 1"
      : `ip link add probe0 type ${kind}`;
    const args = ["--net", "sh", "-c", make];
    return !new Deno.Command("unshare", { args, stderr: "null" }).outputSync().success;
  });
  return lacking && `this kernel does not support ${lacking} links`;
}

/** Two network namespaces joined by a veth pair: `eth0` of the node and `srv0` of the server. */
export class Cable implements AsyncDisposable {
  readonly id: string;
  readonly node: string;
  readonly server: string;
  /** The name of the server's link that has the server's address. */
  #served = "srv0";
  #closing: (() => Promise<void>)[] = [];

  private constructor() {
    this.id = crypto.randomUUID().slice(0, 8);
    this.node = `node-${this.id}`;
    this.server = `server-${this.id}`;
  }

  /** Creates the namespaces and the pair. Only the server's end is up. */
  static async create(): Promise<Cable> {
    const cable = new Cable();
    await output("ip", ["netns", "add", cable.node]);
    await output("ip", ["netns", "add", cable.server]);
    const pair = ["type", "veth", "peer", "name", "eth0", "netns", cable.node];
    await cable.ipServer("link", "add", "srv0", ...pair);
    await cable.ipNode("link", "set", "eth0", "address", NODE_MAC);
    await cable.ipServer("address", "add", "10.5.0.1/24", "dev", "srv0");
    await cable.ipServer("link", "set", "srv0", "up");
    await cable.ipServer("link", "set", "lo", "up");
    return cable;
  }

  /** Creates a pair whose server also has an IPv6 address. */
  static async withIpv6(): Promise<Cable> {
    const cable = await Cable.create();
    await cable.ipServer("address", "add", "fd05::1/64", "dev", "srv0", "nodad");
    return cable;
  }

  /** Runs `ip` on the server. */
  ipServer(...args: string[]): Promise<string> {
    return output("ip", ["-n", this.server, ...args]);
  }

  /** Runs `ip` on the node. */
  ipNode(...args: string[]): Promise<string> {
    return output("ip", ["-n", this.node, ...args]);
  }

  /**
   * Adds a second pair: `eth1` of the node and `srv1` of the server, which is bridged with `srv0`.
   */
  async addBridgedPair(): Promise<void> {
    await this.ipServer("link", "add", "br0", "type", "bridge");
    await this.ipServer("link", "add", "srv1", "type", "veth", "peer", "eth1", "netns", this.node);
    for (const name of ["srv0", "srv1"]) await this.ipServer("link", "set", name, "master", "br0");
    await this.ipServer("address", "flush", "dev", "srv0");
    await this.ipServer("address", "add", "10.5.0.1/24", "dev", "br0");
    for (const name of ["srv1", "br0"]) await this.ipServer("link", "set", name, "up");
    this.#served = "br0";
  }

  /** Adds a network without a DHCP server: `eth1` of the node and `srv1` of the server. */
  async addPairWithoutDhcp(): Promise<void> {
    await this.ipServer("link", "add", "srv1", "type", "veth", "peer", "eth1", "netns", this.node);
    await this.ipServer("link", "set", "srv1", "up");
  }

  /** Runs a program on the server and returns its output. */
  atServer(program: string, ...args: string[]): Promise<string> {
    return output("ip", ["netns", "exec", this.server, program, ...args]);
  }

  /** Runs a program on the node and returns its output. */
  atNode(program: string, ...args: string[]): Promise<string> {
    return output("ip", ["netns", "exec", this.node, program, ...args]);
  }

  /** Returns the output of `ip -j` on the node. */
  async showOnNode<T>(...args: string[]): Promise<T[]> {
    return JSON.parse(await this.ipNode("-d", "-j", ...args) || "[]") as T[];
  }

  /** Returns the node's addresses with prefix lengths, without link-local ones. */
  async addresses(link = "eth0", family: "inet" | "inet6" = "inet"): Promise<string[]> {
    const seen = await this.showOnNode<
      { addr_info: { family: string; scope: string; local: string; prefixlen: number }[] }
    >(
      "address",
      "show",
      "dev",
      link,
    );
    return seen.flatMap(({ addr_info }) => addr_info)
      .filter((it) => it.family === family && (family === "inet" || it.scope === "global"))
      .map(({ local, prefixlen }) => `${local}/${prefixlen}`);
  }

  /** Returns the node's IPv4 routes that the kernel did not create itself. */
  async routes(): Promise<string[]> {
    const seen = await this.showOnNode<
      { dst: string; gateway?: string; metric?: number; protocol: string }
    >(
      "-4",
      "route",
    );
    return seen.filter(({ protocol }) => protocol !== "kernel")
      .map(({ dst, gateway, metric, protocol }) =>
        `${dst} via ${gateway ?? "-"} metric ${metric ?? 0} ${protocol}`
      );
  }

  /** Starts dnsmasq on the server. */
  async dnsmasq(...options: string[]): Promise<Background> {
    const leases = await Deno.makeTempFile();
    const dnsmasq = new Background("ip", [
      ...["netns", "exec", this.server, "dnsmasq", "--no-daemon", "--conf-file=/dev/null"],
      ...["--port=0", `--interface=${this.#served}`, "--bind-interfaces", "--dhcp-authoritative"],
      ...["--log-dhcp", `--dhcp-leasefile=${leases}`, "--no-ping", ...options],
    ]);
    this.#closing.push(async () => {
      await dnsmasq.end();
      await Deno.remove(leases);
    });
    await until(() => {
      assert.doesNotMatch(dnsmasq.log, /bad command line|failed to/);
      return Promise.resolve(/DHCP(v6)?, IP range/.test(dnsmasq.log));
    });
    return dnsmasq;
  }

  /** Starts networkd on the node with the same privileges as in production. */
  async networkd(settings: SomeSettings): Promise<NetworkdProcess> {
    const process = await NetworkdProcess.start(this.node, settings);
    this.#closing.push(async () => void await process.end());
    return process;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const close of this.#closing.reverse()) await close();
    await output("ip", ["netns", "del", this.node]);
    await output("ip", ["netns", "del", this.server]);
  }
}

/** A background process whose stderr is recorded. */
export class Background {
  log = "";
  readonly child: Deno.ChildProcess;
  readonly #reading: Promise<void>;
  readonly #stdin: WritableStreamDefaultWriter<Uint8Array>;
  #ended: Promise<Deno.CommandStatus> | undefined;

  constructor(program: string, args: string[], env: Record<string, string> = {}) {
    this.child = new Deno.Command(program, {
      args,
      env,
      stdin: "piped",
      stdout: "null",
      stderr: "piped",
    }).spawn();
    this.#stdin = this.child.stdin.getWriter();
    this.#reading = this.#read();
  }

  async #read(): Promise<void> {
    for await (const text of this.child.stderr.pipeThrough(new TextDecoderStream())) {
      this.log += text;
    }
  }

  /** Writes a line to stdin. */
  async line(value: unknown): Promise<void> {
    await this.#stdin.write(new TextEncoder().encode(`${JSON.stringify(value)}\n`));
  }

  /** Closes stdin and, unless `gently`, sends SIGTERM. Kills the process if it does not exit. */
  end({ gently = false } = {}): Promise<Deno.CommandStatus> {
    return this.#ended ??= this.#end(gently);
  }

  async #end(gently: boolean): Promise<Deno.CommandStatus> {
    await this.#stdin.close().catch(() => {});
    const signal = (name: Deno.Signal) => {
      try {
        this.child.kill(name);
      } catch { /** already exited */ }
    };
    if (!gently) signal("SIGTERM");
    const kill = setTimeout(() => signal("SIGKILL"), 60_000);
    const status = await this.child.status;
    clearTimeout(kill);
    await this.#reading;
    return status;
  }

  /** Kills the process, as in a crash. */
  async kill(): Promise<void> {
    this.child.kill("SIGKILL");
    await this.end();
  }
}

let bundled: Promise<string> | undefined;

/** Bundles networkd into one file, since other users may not be able to read the sources. */
function bundle(): Promise<string> {
  return bundled ??= (async () => {
    const dir = await Deno.makeTempDir({ prefix: "networkd-" });
    await Deno.chmod(dir, 0o755);
    await Deno.writeTextFile(
      `${dir}/entry.ts`,
      `import { main } from "${root}cmd/networkd/main.ts";\nawait main(Deno.args);\n`,
    );
    const config = ["--config", `${root}deno.json`, "--no-lock"];
    await output(Deno.execPath(), [
      ...["bundle", "--quiet", ...config, "-o", `${dir}/networkd.js`, `${dir}/entry.ts`],
    ]);
    addEventListener("unload", () => Deno.removeSync(dir, { recursive: true }));
    return `${dir}/networkd.js`;
  })();
}

const BASE_URL = "http://networkd";
const CAPABILITIES = ["net_admin", "net_raw", "net_bind_service", "sys_admin"];

/** A running networkd with its files and its socket. */
class NetworkdProcess extends Background {
  /** One session for all calls, closed before the process ends. */
  readonly #session: Http2SessionManager;

  constructor(readonly dir: string, program: string, args: string[], env: Record<string, string>) {
    super(program, args, env);
    this.#session = new Http2SessionManager(BASE_URL, {}, {
      createConnection: () => createConnection(`${dir}/run/networkd.sock`),
    });
  }

  /** Writes settings to stdin, or a string to test invalid input. */
  override line(value: SomeSettings | string): Promise<void> {
    return super.line(typeof value === "string" ? value : sentSettings(value));
  }

  static async start(namespace: string, settings: SomeSettings): Promise<NetworkdProcess> {
    const dir = await Deno.makeTempDir();
    await Deno.chmod(dir, 0o711);
    await Deno.mkdir(`${dir}/system/etc`, { recursive: true });
    await Deno.mkdir(`${dir}/run`);
    await Deno.chown(`${dir}/run`, UIDS.networkd, UIDS.networkd);
    for (const name of ["hosts", "resolv.conf"]) {
      await Deno.writeTextFile(`${dir}/system/etc/${name}`, "# a longer text than will be kept\n");
      await Deno.chown(`${dir}/system/etc/${name}`, UIDS.networkd, UIDS.networkd);
    }
    const caps = CAPABILITIES.map((name) => `+${name}`).join(",");
    const process = new NetworkdProcess(dir, "ip", [
      ...["netns", "exec", namespace, "unshare", "--uts", "setpriv"],
      ...[`--reuid=${UIDS.networkd}`, `--regid=${UIDS.networkd}`, "--clear-groups"],
      ...[`--inh-caps=-all,${caps}`, `--ambient-caps=-all,${caps}`],
      ...[`--bounding-set=-all,${caps}`, "--no-new-privs"],
      ...[Deno.execPath(), "run", "-A", "--no-config", await bundle()],
      ...[`--socket=${dir}/run/networkd.sock`, `--feed=${dir}/run/network.sock`],
      `--root-dir=${dir}`,
    ], { DENO_DIR: "/nonexistent", HOME: "/nonexistent" });
    await process.line(settings);
    return process;
  }

  override async end(options?: { gently?: boolean }): Promise<Deno.CommandStatus> {
    this.#session.abort();
    const status = await super.end(options);
    await Deno.remove(this.dir, { recursive: true }).catch(() => {});
    return status;
  }

  /** Returns the content of a file in /etc. */
  file(name: "hosts" | "resolv.conf"): Promise<string> {
    return Deno.readTextFile(`${this.dir}/system/etc/${name}`);
  }

  /** Returns the host name of the node's UTS namespace. */
  async hostname(): Promise<string> {
    return (await output("nsenter", ["-t", String(this.child.pid), "-u", "hostname"])).trim();
  }

  /** Returns the domain name in the kernel. */
  async domainName(): Promise<string> {
    const cat = ["cat", "/proc/sys/kernel/domainname"];
    return (await output("nsenter", ["-t", String(this.child.pid), "-u", ...cat])).trim();
  }

  get network(): Client<typeof NetworkService> {
    return createClient(NetworkService, this.#transport());
  }

  /** Returns the first reported status for which `is` holds. */
  async status(is: (status: NetworkStatus) => boolean): Promise<NetworkStatus> {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    const feed = followFeed(`${this.dir}/run/network.sock`, readNetworkStatus, assert.fail, signal);
    for await (const status of feed) if (is(status)) return status;
    throw new Error("networkd did not report the expected status in time");
  }

  /** Returns the sorted IDs of the problems in its health line. */
  async problems(): Promise<string[]> {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    const { problems } = await readHealthLine(`${this.dir}/run/health.sock`, signal);
    return problems.map(problemId).toSorted();
  }

  async isReady(): Promise<boolean> {
    const { messages } = await createClient(Health, this.#transport()).ready({});
    return messages[0]?.status === ReadyCheck_ReadyStatus.READY;
  }

  #transport(): Transport {
    return createGrpcTransport({
      baseUrl: BASE_URL,
      sessionManager: this.#session,
      defaultTimeoutMs: 60_000,
    });
  }
}
