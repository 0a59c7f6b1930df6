/** Tests `talosctl support` with a node that logs all secrets of its cluster. */
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { applyPatch, createSecrets, generateConfigs, parseConfig } from "$lib/config/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import {
  bytes,
  DEAD_NODE,
  streamPerNode,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { machine } from "../../cmd/talosctl/testing/machine.ts";
import { leaks, readArchive, secretsIn, spellings } from "../support/support_archive.ts";
import { Home } from "./spec.ts";

const OTHERS = {
  proxy: "proxy-pa55word",
  file: "Zm9vYmFyMTIzNDU2Nzg5MGFi",
  manifest: "in-a-manifest",
  flag: "in-the-extra-args",
  header: "header-credential",
  url: "path-of-the-config",
};
/** Secrets that no configuration has. */
const UNLISTED = ["abcdef.0123456789abcdef", "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln"];

async function configuration(): Promise<string> {
  const secrets = await createSecrets({ now: new Date() });
  const input = { clusterName: "test", endpoint: "https://10.0.0.1:6443", secrets };
  const add = (path: string, value: unknown) => ({ op: "add" as const, path, value });
  const content = `key ${OTHERS.file}\n`;
  return applyPatch(generateConfigs(input).controlplane, [
    add("/machine/env", { https_proxy: `http://me:${OTHERS.proxy}@proxy.test` }),
    add("/machine/files", [{ op: "create", path: "/var/a", permissions: 0o600, content }]),
    add("/machine/registries", { config: { "r.test": { auth: { password: 'p@ss "word"/1' } } } }),
    add("/cluster/inlineManifests", [{ name: "a", contents: `password: ${OTHERS.manifest}\n` }]),
    add("/cluster/extraManifestHeaders", { Authorization: `token ${OTHERS.header}` }),
    add("/cluster/scheduler", { extraArgs: { "client-secret": OTHERS.flag } }),
  ]) + "# the old password: in-a-comment\n";
}

/** Runs the command against a node with these logs. Without `config`, it refuses to show that. */
async function support(config: string | undefined, logs: Record<string, string>, nodes: string) {
  const pki = await testPki();
  const asked: string[] = [];
  await using server = await TestNode.start(pki, (router) => {
    router.service(MachineService, {
      ...machine,
      async *logs({ id }, { requestHeader }) {
        if (!Object.hasOwn(logs, id)) throw new ConnectError("no such log", Code.NotFound);
        // Chunks end in the middle of secrets.
        const chunks = logs[id]!.match(/[^]{1,1000}/g) ?? [];
        yield* streamPerNode(requestHeader, chunks.map((chunk) => ({ bytes: bytes(chunk) })));
      },
    });
    router.service(ResourceService, {
      async *list({ type }) {
        asked.push(type);
        if (!type.startsWith("MachineConfigs.")) return;
        if (config === undefined) throw new ConnectError("not authorized", Code.PermissionDenied);
        yield { resource: { metadata: { id: "v1alpha1" }, spec: { yaml: bytes(config) } } };
      },
    });
  });
  await using home = await Home.make();
  const talosconfig = testTalosconfig(pki, { endpoints: [server.endpoint] });
  await Deno.writeTextFile(home.at("talosconfig"), talosconfig);
  const args = ["support", "--talosconfig", "talosconfig", "-n", nodes];
  const run = await home.run(args);
  const files = await readArchive(home.at("support.tar.gz")).catch(() => undefined);
  return { ...run, files, asked, again: await home.run(args) };
}

Deno.test("support removes every secret of the cluster, in every encoding", async () => {
  const config = await configuration();
  const secrets = [...secretsIn(config), ...Object.values(OTHERS)];
  assert.ok(secrets.length >= 15);
  const logged = secrets.filter((one) => one !== OTHERS.url).flatMap(spellings);
  const nested = base64(base64(`kubeconfig: ${secretsIn(config)[0]}`));
  const machined = `fetching https://c.test/${OTHERS.url} now\n${UNLISTED.join(" ")}\n`;
  const log = `first line\n${logged.join("\nthen ")}\n${nested}\nlast line\n`;
  const logs = { apid: log, "apid@-1": log, "kernel@-2": log, "machined@-1": machined };
  const { code, stderr, files, asked } = await support(config, logs, "10.0.0.1");
  assert.equal(code, 0, stderr);
  assert.deepEqual(leaks(files!, [...secrets, ...UNLISTED, nested, "in-a-comment"]), []);
  for (const name of ["apid.log", "boot-1/apid.log", "boot-2/kernel.log"]) {
    assert.match(files!.get(`10.0.0.1/logs/${name}`)!, /^first line\n[^]+\nlast line\n$/);
  }
  assert.deepEqual(
    asked.filter((type) => /^(Root|Etcd|Kubernetes)Secrets|^Manifests/.test(type)),
    [],
  );
  const redacted = files!.get("10.0.0.1/config/v1alpha1.yaml")!;
  assert.match(redacted, /token: "\*+"\n[^]*endpoint: https:\/\/10\.0\.0\.1:6443/);
  assert.ok(redacted.includes(base64(parseConfig(config).config!.machine.ca!.crt)));
});

Deno.test("support names what is missing, and does not overwrite an archive", async () => {
  const { code, stdout, stderr, files, again } = await support(undefined, {}, `a,${DEAD_NODE}`);
  assert.equal(code, 0, stderr);
  assert.equal(stdout, 'Wrote "support.tar.gz" with data from 1 of 2 nodes\n');
  assert.match(stderr, /^warning: a: Cannot read the configuration: not authorized; as a result/);
  assert.match(files!.get("summary.txt")!, /\n {2}disks\.txt: [^]*\n10\.0\.0\.9: no response: /);
  assert.match(files!.get("a/services.txt")!, /udevd +Running/);
  assert.match(files!.get("a/logs/kernel.log")!, /Linux version/);
  assert.match(again.stderr, /already exists; pass --force/);
});

Deno.test("support fails without an archive if no node responds", async () => {
  const { code, stderr, files } = await support(undefined, {}, DEAD_NODE);
  assert.deepEqual([code, files], [1, undefined]);
  assert.match(stderr, /10\.0\.0\.9: /);
});
