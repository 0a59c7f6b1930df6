// @size ci
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { IMAGES } from "$lib/config/mod.ts";
import {
  checkHealth,
  EtcdClient,
  listMembers,
  memberNamed,
  readKey,
  snapshot,
  writeKey,
} from "$lib/etcd/mod.ts";
import { componentProgram, testsWith } from "$lib/etcd/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import { KubeError } from "$lib/kube/mod.ts";
import { createCa, issueServerLeaf, sans } from "$lib/pki/mod.ts";
import { testVolume } from "../config/testing.ts";
import {
  clientUrl,
  DataDirectory,
  ETCD_DATA_DIR,
  ETCD_PKI_DIR,
  ETCD_SNAPSHOT,
  type MemberIdentity,
  MemberRecord,
  peerUrl,
  SnapshotFile,
} from "./data.ts";
import { etcdArguments, joinCluster, type NewClusterPolicy, prepareMember } from "./member.ts";
import { removeWhenSettled } from "./quorum.ts";
import { restoreContainer } from "./restore.ts";
import { checkMember } from "./service.ts";

const testWithEtcd = testsWith("etcd");
const testWithEtcdutl = testsWith("etcd", "etcdutl");

/** Each member has its own loopback address, so that all can use the real ports. */
const NET = `127.${1 + Math.floor(Math.random() * 254)}.${Math.floor(Math.random() * 256)}`;

/** Machines that plan, start and check etcd like the service. */
class Machines implements AsyncDisposable {
  readonly #processes = new Map<string, Deno.ChildProcess>();
  readonly #over = new AbortController();
  /** Error of the API servers when a machine asks for the other members. */
  apiFault: Error | undefined;

  private constructor(
    readonly directory: string,
    readonly ca: string,
    readonly client: { crt: string; key: string },
  ) {}

  static async make(directory: string, names: string[]): Promise<Machines> {
    const now = new Date();
    const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["etcd"] }, now });
    // Members also check the address of the caller, which is 127.0.0.1 on loopback.
    const addresses = ["127.0.0.1", ...names.map((name) => identityOf(name).address)];
    const leaf = await issueServerLeaf({ ca, sans: sans(addresses), now, lifetimeMs: 3_600_000 });
    await Deno.writeTextFile(`${directory}/ca.crt`, ca.crt);
    await Deno.writeTextFile(`${directory}/peer.crt`, leaf.crt);
    await Deno.writeTextFile(`${directory}/peer.key`, leaf.key);
    return new Machines(directory, ca.crt, leaf);
  }

  /** Plans a member, starts it and waits until it is healthy. */
  async start(name: string, newCluster: NewClusterPolicy): Promise<void> {
    const identity = identityOf(name);
    const data = new DataDirectory(`${this.directory}/${name}`);
    await data.make();
    await Deno.mkdir(`${this.directory}/${name}-state`, { recursive: true });
    const access = this.access(name);
    const wasMember = await this.memberRecord(name).wasMember(this.ca);
    const plan = await prepareMember(
      {
        identity,
        image: IMAGES.etcd,
        data,
        access,
        newCluster,
        wasMember,
        clock: systemClock,
        log: () => {},
        findCluster: () => Promise.resolve(undefined),
        countPreceding: () => Promise.resolve(0),
      },
      this.signal,
    );
    const [, ...args] = etcdArguments(identity, plan, {}).map((text) =>
      text.replace(ETCD_DATA_DIR, data.path).replace(ETCD_PKI_DIR, this.directory)
        .replace("0.0.0.0", identity.address)
    );
    const program = componentProgram("etcd") ?? "etcd";
    const process = new Deno.Command(program, { args, stdout: "null", stderr: "null" }).spawn();
    this.#processes.set(name, process);
    await retry(() => this.check(name));
  }

  /** The health check of the service. */
  async check(name: string): Promise<void> {
    await checkMember(this.access(name), this.signal);
    await this.memberRecord(name).record(this.ca);
  }

  memberRecord(name: string): MemberRecord {
    return new MemberRecord(testVolume(`${this.directory}/${name}-state`));
  }

  async stop(name: string): Promise<void> {
    const process = this.#processes.get(name);
    this.#processes.delete(name);
    try {
      process?.kill("SIGTERM");
    } catch {
      // The process has exited.
    }
    await process?.status;
  }

  /** Clients of one machine for itself and the other running members. */
  access(name: string) {
    const at = (endpoints: readonly string[]) =>
      Promise.resolve(new EtcdClient({ endpoints, ca: this.ca, client: this.client }));
    const urlOf = (name: string) => clientUrl(identityOf(name).address);
    return {
      at,
      local: () => at([urlOf(name)]),
      endpointAnswers: () => Promise.resolve(!this.apiFault && this.#processes.size > 0),
      others: () =>
        this.apiFault
          ? Promise.reject(this.apiFault)
          : Promise.resolve([...this.#processes.keys()].filter((it) => it !== name).map(urlOf)),
    };
  }

  get signal(): AbortSignal {
    return this.#over.signal;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#over.abort();
    for (const name of [...this.#processes.keys()]) await this.stop(name);
  }
}

function identityOf(name: string): MemberIdentity {
  return { name, address: `${NET}.${name.charCodeAt(0)}` };
}

async function retry(call: () => Promise<void>): Promise<void> {
  const endMs = Date.now() + 120_000;
  while (true) {
    try {
      return await call();
    } catch (error) {
      if (Date.now() > endMs) throw error;
      await new Promise((resolve) => setTimeout(resolve, 200));
    }
  }
}

async function members(machines: Machines, name: string) {
  using etcd = await machines.access(name).local();
  return (await listMembers(etcd)).map(({ name, learner }) => `${name}${learner ? " learns" : ""}`);
}

testWithEtcd(
  "machines start a cluster, join it, restart, and join again after their data was erased",
  async () => {
    await using dir = await tempDir();
    await using machines = await Machines.make(dir.path, ["a", "b", "c"]);
    await machines.start("a", "requested");
    await machines.start("b", "never");
    assert.deepEqual(await members(machines, "a"), ["a", "b"]);
    await machines.start("c", "never");
    assert.deepEqual(await members(machines, "c"), ["a", "b", "c"]);
    // With data, a second start does not create another cluster.
    await machines.stop("a");
    await machines.start("a", "requested");
    assert.deepEqual(await members(machines, "a"), ["a", "b", "c"]);
    // An init machine without data joins the existing cluster.
    await machines.stop("a");
    await new DataDirectory(`${dir.path}/a`).wipe();
    await machines.start("a", "ifAlone");
    assert.deepEqual(await members(machines, "a"), ["a", "b", "c"]);
  },
);

testWithEtcd(
  "a bootstrapped control plane that has lost its data waits for the others, which are off",
  async () => {
    await using dir = await tempDir();
    const names = ["p", "q", "r"];
    await using machines = await Machines.make(dir.path, names);
    for (const name of names) await machines.start(name, name === "p" ? "requested" : "never");
    using before = await machines.access("p").local();
    await writeKey(before, "kept", "yes");
    for (const name of names) await machines.stop(name);
    await new DataDirectory(`${dir.path}/r`).wipe();
    await Promise.all(names.map((name) => machines.start(name, "requested")));
    using after = await machines.access("r").local();
    assert.equal((await readKey(after, "kept")).value, "yes");
  },
);

testWithEtcd(
  "a control plane whose EPHEMERAL was erased replaces its old member",
  async () => {
    await using dir = await tempDir();
    await using machines = await Machines.make(dir.path, ["d", "e", "f"]);
    await machines.start("d", "requested");
    await machines.start("e", "never");
    await machines.start("f", "never");
    using before = await machines.access("d").local();
    await writeKey(before, "kept", "yes");
    for (const [name, newCluster] of [["e", "never"], ["d", "ifAlone"]] as const) {
      const other = name === "e" ? "d" : "f";
      using etcd = await machines.access(other).local();
      const old = memberNamed(await listMembers(etcd), name);
      await machines.stop(name);
      await new DataDirectory(`${dir.path}/${name}`).wipe();
      // The other two are a majority.
      await retry(() => checkHealth(etcd));
      await machines.start(name, newCluster);
      const now = await listMembers(etcd);
      assert.deepEqual(now.map(({ name, learner }) => ({ name, learner })), [
        { name: "d", learner: false },
        { name: "e", learner: false },
        { name: "f", learner: false },
      ]);
      const fresh = memberNamed(now, name);
      assert.notEqual(fresh.id, old.id);
      assert.deepEqual(fresh.peerUrls, old.peerUrls);
      using own = await machines.access(name).local();
      assert.equal((await readKey(own, "kept")).value, "yes");
    }
  },
);

testWithEtcd(
  "a machine replaces a member with the same name only if that one does not respond",
  async () => {
    await using dir = await tempDir();
    await using machines = await Machines.make(dir.path, ["p", "q", "r", "s"]);
    await machines.start("p", "requested");
    await machines.start("q", "never");
    await machines.start("r", "never");
    using etcd = await machines.access("p").local();
    const access = machines.access("p");
    const twin = { ...identityOf("s"), name: "q" };
    await assert.rejects(
      joinCluster(etcd, access, twin, machines.signal),
      /another etcd member, at https:.* is already named "q".*machine\.network\.hostname/,
    );
    assert.deepEqual(await members(machines, "p"), ["p", "q", "r"]);
    const { id } = memberNamed(await listMembers(etcd), "q");
    await machines.stop("q");
    await retry(async () => void await joinCluster(etcd, access, twin, machines.signal));
    const now = await listMembers(etcd);
    assert.ok(now.some(({ peerUrls }) => peerUrls.includes(peerUrl(twin.address))));
    // Removing a member again succeeds, because the first response may be lost.
    await removeWhenSettled(etcd, id, machines.signal);
  },
);

testWithEtcd(
  "a control plane joins again if a power failure interrupted its removal",
  async () => {
    await using dir = await tempDir();
    await using machines = await Machines.make(dir.path, ["w", "x"]);
    await machines.start("w", "requested");
    await machines.start("x", "never");
    using etcd = await machines.access("w").local();
    const { id } = memberNamed(await listMembers(etcd), "x");
    await new DataDirectory(`${dir.path}/x`).recordLeaving(id);
    await removeWhenSettled(etcd, id, machines.signal);
    await machines.stop("x");
    await machines.start("x", "never");
    const now = await listMembers(etcd);
    assert.deepEqual(now.map(({ name }) => name), ["w", "x"]);
    assert.notEqual(memberNamed(now, "x").id, id);
  },
);

testWithEtcdutl(
  "three control planes without data recover from a snapshot: one restores it, the others join",
  async () => {
    await using dir = await tempDir();
    await using machines = await Machines.make(dir.path, ["k", "l", "m"]);
    await machines.start("k", "requested");
    await machines.start("l", "never");
    await machines.start("m", "never");
    const path = `${dir.path}/snapshot`;
    {
      using etcd = await machines.access("k").local();
      await writeKey(etcd, "kept", "yes");
      await new SnapshotFile(path).write(snapshot(etcd));
      await writeKey(etcd, "kept", "no");
    }
    for (const name of ["k", "l", "m"]) {
      await machines.stop(name);
      await new DataDirectory(`${dir.path}/${name}`).wipe();
    }
    await restore("k", dir.path);
    await machines.start("k", "requested");
    assert.deepEqual(await members(machines, "k"), ["k"]);
    await machines.start("l", "never");
    await machines.start("m", "never");
    for (const name of ["k", "l", "m"]) {
      assert.deepEqual(await members(machines, name), ["k", "l", "m"]);
      using etcd = await machines.access(name).local();
      assert.equal((await readKey(etcd, "kept")).value, "yes");
    }
  },
);

testWithEtcdutl(
  "a cluster that was restored from a snapshot ignores members that still have the old data",
  async () => {
    await using dir = await tempDir();
    await using machines = await Machines.make(dir.path, ["t", "u", "v"]);
    await machines.start("t", "requested");
    await machines.start("u", "never");
    await machines.start("v", "never");
    {
      using etcd = await machines.access("t").local();
      await new SnapshotFile(`${dir.path}/snapshot`).write(snapshot(etcd));
    }
    await machines.stop("t");
    await new DataDirectory(`${dir.path}/t`).wipe();
    await restore("t", dir.path);
    await machines.start("t", "requested");
    // The old members keep sending Raft messages to the address of t.
    await new Promise((resolve) => setTimeout(resolve, 5_000));
    assert.deepEqual(await members(machines, "t"), ["t"]);
    assert.deepEqual(await members(machines, "u"), ["t", "u", "v"]);
  },
);

/** Restores the data of a machine from the file `snapshot`, both in this directory. */
async function restore(name: string, directory: string): Promise<void> {
  const path = `${directory}/${name}`;
  const options = { skipHashCheck: false, bump: 1_000_000_000 };
  const [, ...args] = restoreContainer(identityOf(name), options).args
    .map((text) =>
      text.replace(ETCD_SNAPSHOT, `${directory}/snapshot`).replace(ETCD_DATA_DIR, path)
    );
  const program = componentProgram("etcdutl") ?? "etcdutl";
  const { success } = await new Deno.Command(program, { args, stderr: "null" }).output();
  assert.ok(success);
  await new DataDirectory(path).useRestored();
}

const API_FAULTS = [
  ["fail", new KubeError(503, "ServiceUnavailable", "the API server is starting")],
  ["do not respond", new UnreachableError("Cannot reach the control plane")],
] as const;
for (const [what, fault] of API_FAULTS) {
  testWithEtcd(
    `an init machine whose EPHEMERAL was erased starts no new cluster while the API servers ${what}`,
    async () => {
      await using dir = await tempDir();
      await using machines = await Machines.make(dir.path, ["g", "h"]);
      await machines.start("g", "ifAlone");
      await machines.start("h", "never");
      using etcd = await machines.access("h").local();
      const old = memberNamed(await listMembers(etcd), "g");
      const clusterId = await clusterIdOf(machines, "h");
      // The health check, which runs every 20 s, records that there is another member.
      await machines.check("g");
      // Its member is removed before its disk is erased, so h is the only member.
      await removeWhenSettled(etcd, old.id, machines.signal);
      await machines.stop("g");
      await new DataDirectory(`${dir.path}/g`).wipe();
      machines.apiFault = fault;
      const starting = machines.start("g", "ifAlone");
      // Longer than prepareMember() searches for an existing cluster.
      await new Promise((resolve) => setTimeout(resolve, 10_000));
      assert.deepEqual(await members(machines, "h"), ["h"]);
      machines.apiFault = undefined;
      await starting;
      assert.deepEqual(await members(machines, "g"), ["g", "h"]);
      assert.equal(await clusterIdOf(machines, "g"), clusterId);
    },
  );
}

/** Returns the cluster ID that a member reports. */
async function clusterIdOf(machines: Machines, name: string): Promise<string> {
  using etcd = await machines.access(name).local();
  const { header } = await etcd.call<{ header: { cluster_id: string } }>("maintenance/status", {});
  return header.cluster_id;
}
