// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import { fromBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { hasRole, METHOD_ROLES, rolesOfOrganizations } from "$lib/access/mod.ts";
import { aborted } from "$lib/clock/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { frameOf, type Identity } from "$lib/grpc/mod.ts";
import { answerOf, RawClient, TestPki, until } from "$lib/grpc/testing.ts";
import { VersionResponseSchema } from "$proto/machine/machine_pb.ts";
import { type MachineOf, TestCluster } from "./testing.ts";

const EMPTY = frameOf(new Uint8Array(0));
const VERSION = "/machine.MachineService/Version";
const REBOOT = "/machine.MachineService/Reboot";
const DMESG = "/machine.MachineService/Dmesg";

/**
 * Returns a machine service that sends a kernel log until the client cancels, and records the
 * headers of calls.
 */
function machineOf(seen: Headers[] = []): MachineOf {
  return () => ({
    version(_, { requestHeader }) {
      seen.push(requestHeader);
      return {};
    },
    reboot: () => ({}),
    async *dmesg(_, { signal }) {
      yield { bytes: Uint8Array.of(1) };
      await aborted(signal);
    },
  });
}

async function withCluster(
  test: (cluster: TestCluster, as: (identity: Identity) => Promise<RawClient>) => Promise<void>,
  machine = machineOf(),
): Promise<void> {
  await using folder = await tempDir();
  await using cluster = await TestCluster.start(folder.path, machine);
  await test(
    cluster,
    (identity) => RawClient.connect({ host: "127.0.0.1", port: cluster.port, identity }),
  );
}

function withRoles({ pki }: TestCluster, ...organization: string[]): Promise<Identity> {
  return pki.client(0, 3_600_000, organization);
}

Deno.test("startApid() allows each certificate the methods of its roles, and no others", async () => {
  await withCluster(async (cluster, as) => {
    for (
      const organization of [
        ...[[], ["os:admin"], ["os:operator"], ["os:reader"], ["os:etcd:backup"]],
        ...[["os:impersonator"], ["example"], ["os:reader", "os:etcd:backup"]],
      ]
    ) {
      await using raw = await as(await withRoles(cluster, ...organization));
      const roles = rolesOfOrganizations(organization);
      for (const [path, needed] of Object.entries(METHOD_ROLES)) {
        if (path === DMESG) continue;
        const { status } = await raw.call(path, EMPTY);
        const denied = status?.code === Code.PermissionDenied;
        assert.equal(denied, !hasRole(roles, needed), `${path} as [${organization}]`);
      }
    }
  });
});

Deno.test("startApid() refuses unknown methods and services", async () => {
  await withCluster(async ({ client }, as) => {
    await using raw = await as(client);
    for (const nodes of [{}, { nodes: "127.0.0.2" }]) {
      const method = await raw.call("/machine.MachineService/Nope", EMPTY, nodes);
      assert.equal(method.status?.code, Code.Unimplemented);
      const service = await raw.call("/no.Service/Version", EMPTY, nodes);
      assert.equal(service.status?.code, Code.Unimplemented);
    }
  });
});

Deno.test("startApid() says which role is missing, also in its log", async () => {
  await withCluster(async (cluster, as) => {
    await using raw = await as(await withRoles(cluster, "os:reader"));
    assert.deepEqual((await raw.call(REBOOT, EMPTY)).status, {
      code: Code.PermissionDenied,
      message: "Reboot requires os:operator, but this certificate has os:reader",
    });
    const [line = ""] = cluster.nodes[0]!.log;
    assert.match(
      line,
      /^refused 127\.0\.0\.1: Reboot requires .* os:reader \(([0-9A-F]{2}:?){32}\)$/,
    );
  });
});

Deno.test("startApid() forwards the roles, the address and the certificate of the client to other nodes", async () => {
  const seen: Headers[] = [];
  await withCluster(async (cluster, as) => {
    await using raw = await as(await withRoles(cluster, "os:reader"));
    const forged = { "talos-role": "os:admin", "talos-client": "10.9.9.9" };
    for (const nodes of [{}, { nodes: "127.0.0.2" }]) {
      assert.equal((await raw.call(VERSION, EMPTY, { ...forged, ...nodes })).status?.code, 0);
      const denied = await raw.call(REBOOT, EMPTY, { ...forged, ...nodes });
      assert.equal(denied.status?.code, Code.PermissionDenied);
    }
    const [own, other] = seen.map((headers) => [
      headers.get("talos-role"),
      headers.get("talos-client"),
    ]);
    assert.deepEqual(own, other);
    assert.equal(own?.[0], "os:reader");
    assert.match(own?.[1] ?? "", /^127\.0\.0\.1 ([0-9A-F]{2}:){31}[0-9A-F]{2}$/);
  }, machineOf(seen));
});

Deno.test("startApid() accepts forwarded roles from control planes and from processes of its node", async () => {
  await withCluster(async ({ pki, nodes }, as) => {
    await using peer = await as(await pki.server());
    await using local = await RawClient.connect(nodes[0]!.socket);
    const reader = { "talos-role": "os:reader" };
    for (const raw of [peer, local]) {
      assert.equal((await raw.call(VERSION, EMPTY, reader)).status?.code, 0);
      assert.equal((await raw.call(REBOOT, EMPTY, reader)).status?.code, Code.PermissionDenied);
    }
    assert.equal((await peer.call(VERSION, EMPTY)).status?.code, Code.PermissionDenied);
    assert.equal((await local.call(REBOOT, EMPTY)).status?.code, 0);
  });
});

Deno.test("startApid() ends the calls of a client when its certificate expires", async () => {
  await withCluster(async ({ pki }, as) => {
    await using raw = await as(await pki.client(-60_000, 10_000));
    const streams = [raw.open(DMESG), raw.open(DMESG, { nodes: "127.0.0.2" })];
    const answers = streams.map(answerOf);
    for (const stream of streams) stream.end(EMPTY);
    for (const { status } of await Promise.all(answers)) {
      assert.equal(status?.code, Code.Unauthenticated, status?.message);
      assert.match(status.message, /client certificate: expired/);
    }
    const next = await raw.call(VERSION, EMPTY);
    assert.equal(next.status?.code, Code.Unauthenticated);
    await until("disconnected", () => raw.session.destroyed);
  });
});

Deno.test("startApid() keeps the calls of a client when a CA is added, and ends them when its CA is removed", async () => {
  await withCluster(async ({ pki, client, nodes }, as) => {
    await using raw = await as(client);
    const stream = raw.open(DMESG);
    const answer = answerOf(stream);
    stream.end(EMPTY);
    await new Promise((resolve) => stream.once("data", resolve));
    const other = await TestPki.create();
    const both = { ...await pki.server(), ca: pki.ca.crt + other.ca.crt };
    nodes[0]!.apid.renew(both);
    assert.equal((await raw.call(VERSION, EMPTY)).status?.code, 0);
    nodes[0]!.apid.renew(await other.server());
    const { status } = await answer;
    assert.equal(status?.code, Code.Unauthenticated);
    assert.match(status.message, /not signed by this node's CA/);
    assert.equal((await raw.call(VERSION, EMPTY)).status?.code, Code.Unauthenticated);
  });
});

Deno.test("startApid() forwards calls to a port other than the API port only for administrators", async () => {
  await withCluster(async (cluster, as) => {
    const nodes = `127.0.0.2,127.0.0.2:${cluster.port},127.0.0.2:1`;
    const outcomes = async (...roles: string[]) => {
      await using raw = await as(await withRoles(cluster, ...roles));
      const { messages } = await raw.call(VERSION, EMPTY, { nodes });
      return fromBinary(VersionResponseSchema, messages[0]!).messages
        .map(({ metadata }) => Code[metadata?.status?.code ?? 0]);
    };
    assert.deepEqual(await outcomes("os:reader"), [undefined, undefined, "PermissionDenied"]);
    assert.deepEqual(await outcomes("os:admin"), [undefined, undefined, "Unavailable"]);
  });
});
