/**
 * Runs real etcd processes on loopback for tests. Tests are skipped, with the reason in their
 * names, when no etcd program is installed.
 *
 * @module
 */
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { cacheDirectory } from "$lib/files/host_cache.ts";
import { createCa, issueServerLeaf, type PemPair, sans } from "$lib/pki/mod.ts";
import { checkHealth, EtcdClient, EtcdError } from "./client.ts";
import { addMember, promoteMember } from "./members.ts";

/**
 * Returns the path of a program from the built components or from PATH, or undefined. A name such
 * as `etcd@3.7` asks for a minor version.
 */
export function componentProgram(wanted: string): string | undefined {
  const [name = "", minor] = wanted.split("@");
  const built = builtComponents()
    .filter((directory) => !minor || directory.includes(`-v${minor}.`))
    .map((directory) => `${directory}/${BUILT_AS[name] ?? name}`);
  if (minor) return built.find(isForHost);
  const onPath = (Deno.env.get("PATH") ?? "").split(":").map((directory) => `${directory}/${name}`);
  return built.find(isForHost) ?? onPath.find(isFile);
}

/** Declares a test that needs external programs. */
export type DeclareTest = (name: string, fn: (test: Deno.TestContext) => Promise<void>) => void;

/** Returns a function that declares tests. It skips them when one of `programs` is missing. */
export function testsWith(...programs: readonly string[]): DeclareTest {
  const missing = Deno.build.os === "linux"
    ? programs.filter((name) => componentProgram(name) === undefined)
    : ["Linux"];
  return (name, fn) =>
    Deno.test({
      name: missing.length === 0 ? name : `${name} (skipped: needs ${missing.join(", ")})`,
      ignore: missing.length > 0,
      fn,
    });
}

/** Go names a program after its folder, which is `server` for etcd. */
const BUILT_AS: Readonly<Record<string, string>> = { etcd: "server" };

/** Returns the output folders of `mkimage components`, the newest version of each first. */
function builtComponents(): string[] {
  const cache = `${cacheDirectory(Deno.env.toObject())}/components`;
  try {
    return [...Deno.readDirSync(cache)].map(({ name }) => `${cache}/${name}`)
      .sort((a, b) => b.localeCompare(a, "en", { numeric: true }));
  } catch {
    return [];
  }
}

/**
 * The cache also has programs for other architectures. Byte 18 of an ELF file names the
 * architecture.
 */
function isForHost(path: string): boolean {
  if (!isFile(path)) return false;
  using file = Deno.openSync(path);
  const header = new Uint8Array(20);
  file.readSync(header);
  return header[18] === HOST_ARCH.elfMachine;
}

function isFile(path: string): boolean {
  try {
    return Deno.statSync(path).isFile;
  } catch {
    return false;
  }
}

/**
 * Returns a free port below 32768. The kernel uses higher ones for outgoing connections, which
 * could take the port before the program listens.
 */
export function freePort(): number {
  while (true) {
    const port = 12_000 + Math.floor(Math.random() * 20_000);
    try {
      using _listener = Deno.listen({ hostname: "127.0.0.1", port });
      return port;
    } catch (error) {
      if (!(error instanceof Deno.errors.AddrInUse)) throw error;
    }
  }
}

export interface RunningMember extends AsyncDisposable {
  readonly name: string;
  readonly clientUrl: string;
  readonly peerUrl: string;
  /** Suspends its process until it is thawed or stopped. */
  freeze(): void;
  thaw(): void;
  /** Stops its process and keeps its data. */
  stop(): Promise<void>;
}

export interface MemberStart {
  readonly name: string;
  readonly clientPort?: number;
  readonly peerPort?: number;
  /**
   * Members of an existing cluster to join, as `name=peerUrl`. By default the member starts a new
   * cluster.
   */
  readonly join?: readonly string[];
  /** Members that start the new cluster together with this one, as `name=peerUrl`. */
  readonly initialPeers?: readonly string[];
  /** Address to listen on. Default: loopback. */
  readonly address?: string;
  /** Command that runs the program, for example in a network namespace. */
  readonly wrapper?: readonly string[];
  readonly flags?: readonly string[];
  /** The minor version of etcd. Default: that of new clusters. */
  readonly version?: string;
}

/** Repeats `call` until etcd accepts it, and returns its result. */
export async function retryUntilAccepted<T>(call: () => Promise<T>): Promise<T> {
  const endMs = Date.now() + 180_000;
  while (true) {
    try {
      return await call();
    } catch (error) {
      if (Date.now() > endMs || !(error instanceof EtcdError)) throw error;
      await new Promise((resolve) => setTimeout(resolve, 200));
    }
  }
}

async function makeCertificates(): Promise<{ ca: PemPair; leaf: PemPair }> {
  const now = new Date();
  const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["etcd"] }, now });
  const names = sans(["127.0.0.1", "localhost"]);
  return { ca, leaf: await issueServerLeaf({ ca, sans: names, now, lifetimeMs: 3_600_000 }) };
}

/** The certificates and directories of a cluster's members. */
export class TestEtcd implements AsyncDisposable {
  readonly #members: RunningMember[] = [];

  private constructor(
    readonly program: string,
    readonly directory: string,
    readonly ca: PemPair,
    readonly leaf: PemPair,
  ) {}

  /**
   * Creates certificates unless some are given.
   * @throws {Error} when no etcd program is installed
   */
  static async make(given?: { readonly ca: PemPair; readonly leaf: PemPair }): Promise<TestEtcd> {
    const program = componentProgram("etcd");
    if (!program) throw new Error("Cannot test etcd: no etcd program is installed");
    const { ca, leaf } = given ?? await makeCertificates();
    const directory = await Deno.makeTempDir({ prefix: "etcd-test-" });
    await Deno.writeTextFile(`${directory}/ca.crt`, ca.crt);
    await Deno.writeTextFile(`${directory}/peer.crt`, leaf.crt);
    await Deno.writeTextFile(`${directory}/peer.key`, leaf.key);
    return new TestEtcd(program, directory, ca, leaf);
  }

  /** Returns a client for these members. */
  client(...members: readonly Pick<RunningMember, "clientUrl">[]): EtcdClient {
    const endpoints = members.map(({ clientUrl }) => clientUrl);
    return new EtcdClient({ endpoints, ca: this.ca.crt, client: this.leaf });
  }

  /** Starts a member. Use `healthy` to wait until it serves requests. */
  async start(options: MemberStart): Promise<RunningMember> {
    const { name, address = "127.0.0.1", join = [], initialPeers = [], flags = [] } = options;
    const clientUrl = `https://${address}:${options.clientPort ?? freePort()}`;
    const peerUrl = `https://${address}:${options.peerPort ?? freePort()}`;
    const own = this.#arguments({ name, clientUrl, peerUrl, join, initialPeers });
    const etcd = options.version ? componentProgram(`etcd@${options.version}`)! : this.program;
    const [program = "", ...args] = [...options.wrapper ?? [], etcd, ...own, ...flags];
    const process = new Deno.Command(program, {
      args,
      stdout: "null",
      stderr: "null",
    }).spawn();
    const member: RunningMember = {
      name,
      clientUrl,
      peerUrl,
      freeze() {
        process.kill("SIGSTOP");
      },
      thaw() {
        process.kill("SIGCONT");
      },
      async stop() {
        try {
          process.kill("SIGCONT");
          process.kill("SIGTERM");
        } catch {
          // The process has already exited.
        }
        await process.status;
      },
      [Symbol.asyncDispose]: () => member.stop(),
    };
    this.#members.push(member);
    return member;
  }

  /** Adds a member as a learner, starts it and promotes it. */
  async join(name: string, members: readonly RunningMember[]): Promise<RunningMember> {
    using etcd = this.client(...members);
    const peerPort = freePort();
    // etcd rejects another member for some seconds, until the previously added one counts as
    // healthy.
    const { member } = await retryUntilAccepted(() =>
      addMember(etcd, `https://127.0.0.1:${peerPort}`, { learner: true })
    );
    const others = members.map((other) => `${other.name}=${other.peerUrl}`);
    const started = await this.start({ name, peerPort, join: others });
    await retryUntilAccepted(() => promoteMember(etcd, member.id));
    return started;
  }

  /** Waits until a majority responds through this member. */
  async healthy(member: RunningMember): Promise<void> {
    using client = this.client(member);
    const signal = AbortSignal.timeout(180_000);
    while (true) {
      try {
        return await checkHealth(client, { signal, timeoutMs: 5_000 });
      } catch (error) {
        if (signal.aborted) throw error;
        await new Promise((resolve) => setTimeout(resolve, 100));
      }
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#members.map((member) => member.stop()));
    await Deno.remove(this.directory, { recursive: true });
  }

  #arguments(
    { name, clientUrl, peerUrl, join, initialPeers }: {
      name: string;
      clientUrl: string;
      peerUrl: string;
      join: readonly string[];
      initialPeers: readonly string[];
    },
  ): string[] {
    const file = (suffix: string) => `${this.directory}/${suffix}`;
    return [
      `--name=${name}`,
      `--data-dir=${file(name)}`,
      `--listen-client-urls=${clientUrl}`,
      `--advertise-client-urls=${clientUrl}`,
      `--listen-peer-urls=${peerUrl}`,
      `--initial-advertise-peer-urls=${peerUrl}`,
      `--initial-cluster=${[...join, ...initialPeers, `${name}=${peerUrl}`].join(",")}`,
      `--initial-cluster-state=${join.length > 0 ? "existing" : "new"}`,
      ...["", "peer-"].flatMap((prefix) => [
        `--${prefix}cert-file=${file("peer.crt")}`,
        `--${prefix}key-file=${file("peer.key")}`,
        `--${prefix}trusted-ca-file=${file("ca.crt")}`,
        `--${prefix}client-cert-auth`,
      ]),
    ];
  }
}
