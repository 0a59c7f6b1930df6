/**
 * Checks the output of `talosctl gen` with openssl.
 *
 * @module
 */
import assert from "node:assert/strict";
import { parse } from "yaml";
import { testUnless } from "$ffi/testing/skip.ts";
import { Home } from "./spec.ts";

async function openssl(...args: string[]): Promise<string> {
  const { success, stdout, stderr } = await new Deno.Command("openssl", { args }).output();
  assert.ok(success, new TextDecoder().decode(stderr));
  return new TextDecoder().decode(stdout);
}

async function has(program: string): Promise<boolean> {
  try {
    return (await new Deno.Command(program, { args: ["version"] }).output()).success;
  } catch {
    return false;
  }
}

async function mode(path: string): Promise<number> {
  return ((await Deno.stat(path)).mode ?? 0) & 0o777;
}

const missing = await has("openssl") ? undefined : "needs openssl";

testUnless(
  missing,
  "talosctl gen creates a CA, a request and a certificate that openssl accepts",
  async () => {
    await using home = await Home.make();
    const steps = [
      ["gen", "ca", "--organization", "demo", "--hours", "48"],
      ["gen", "key", "--name", "node"],
      ["gen", "csr", "--key", "node.key", "--ip", "10.0.0.5"],
      ["gen", "crt", "--ca", "demo", "--csr", "node.csr", "--name", "node", "--hours", "2"],
    ];
    for (const args of steps) assert.equal((await home.run(args)).code, 0, args.join(" "));
    assert.match(await openssl("verify", "-CAfile", "demo.crt", "node.crt"), /node\.crt: OK/);
    assert.match(await openssl("x509", "-in", "demo.crt", "-noout", "-subject"), /O ?= ?demo/);
    assert.match(
      await openssl("x509", "-in", "node.crt", "-noout", "-ext", "subjectAltName"),
      /IP Address:10\.0\.0\.5/,
    );
    const text = await openssl("x509", "-in", "node.crt", "-noout", "-text");
    assert.match(text, /Signature Algorithm: ED25519/);
    for (
      const name of ["demo.crt", "demo.key", "demo.sha256", "node.key", "node.csr", "node.crt"]
    ) {
      assert.equal(await mode(name), 0o600, name);
    }
    assert.match(await Deno.readTextFile("demo.sha256"), /^sha256:[0-9a-f]{64}$/);
    assert.match(await Deno.readTextFile("demo.key"), /^-----BEGIN ED25519 PRIVATE KEY-----\n/);
  },
);

testUnless(
  missing,
  "talosctl gen ca --rsa and gen keypair create certificates that openssl can read",
  async () => {
    await using home = await Home.make();
    assert.equal((await home.run(["gen", "ca", "--organization", "r", "--rsa"])).code, 0);
    assert.match(await openssl("rsa", "-in", "r.key", "-check", "-noout"), /RSA key ok/);
    assert.equal(
      (await home.run(["gen", "keypair", "--organization", "k", "--ip", "::1"])).code,
      0,
    );
    const shown = await openssl(
      "x509",
      "-in",
      "k.crt",
      "-noout",
      "-subject",
      "-issuer",
      "-ext",
      "subjectAltName",
    );
    assert.match(shown, /subject=O ?= ?k\nissuer=O ?= ?k\n/);
    assert.match(shown, /IP Address:0:0:0:0:0:0:0:1/);
  },
);

const GEN_CONFIG = ["gen", "config", "demo", "https://10.0.0.1:6443", "-o", "out"];

Deno.test("talosctl gen config overwrites files only with --force, and sets their mode to 0600", async () => {
  await using home = await Home.make();
  await Deno.mkdir("out");
  await Deno.writeTextFile("out/join.yaml", "old", { mode: 0o644 });
  const refused = await home.run(GEN_CONFIG);
  assert.deepEqual([refused.code, refused.stderr], [
    1,
    'Cannot write "out/join.yaml": it already exists; pass --force to replace it\n',
  ]);
  assert.deepEqual((await Array.fromAsync(Deno.readDir("out"))).map(({ name }) => name), [
    "join.yaml",
  ]);
  assert.equal(await Deno.readTextFile("out/join.yaml"), "old");
  assert.equal((await home.run([...GEN_CONFIG, "--force"])).code, 0);
  for (const name of ["init.yaml", "controlplane.yaml", "join.yaml", "talosconfig"]) {
    assert.equal(await mode(`out/${name}`), 0o600, name);
  }
  assert.doesNotMatch(await Deno.readTextFile("out/join.yaml"), /PRIVATE|clusterName: demo/);
});

Deno.test("talosctl gen config --with-secrets uses the secrets of gen secrets", async () => {
  await using home = await Home.make();
  assert.equal((await home.run(["gen", "secrets"])).code, 0);
  assert.equal(await mode("secrets.yaml"), 0o600);
  assert.match((await home.run(["gen", "secrets"])).stderr, /already exists; pass --force/);
  const { certs } = parse(await Deno.readTextFile("secrets.yaml"));
  assert.equal((await home.run([...GEN_CONFIG, "--with-secrets", "secrets.yaml"])).code, 0);
  const { machine, cluster } = parse(await Deno.readTextFile("out/controlplane.yaml"));
  assert.deepEqual([machine.ca, cluster.ca], [certs.os, certs.k8s]);
  const again = ["gen", "secrets", "--from-controlplane-config", "out/controlplane.yaml"];
  assert.equal((await home.run([...again, "-o", "again.yaml"])).code, 0);
  assert.equal(await Deno.readTextFile("again.yaml"), await Deno.readTextFile("secrets.yaml"));
});

Deno.test("talosctl gen config creates no files if the output path is not a directory", async () => {
  await using home = await Home.make();
  await Deno.writeTextFile("out", "a file");
  const { code, stderr } = await home.run([
    "gen",
    "config",
    "demo",
    "https://10.0.0.1:6443",
    "-o",
    "out",
  ]);
  assert.deepEqual([code, stderr], [1, 'Cannot write to "out": it is not a directory\n']);
  assert.deepEqual((await Array.fromAsync(Deno.readDir("."))).map(({ name }) => name), ["out"]);
});

Deno.test("talosctl gen config applies the patches for control planes and for workers", async () => {
  await using home = await Home.make();
  const patch = (hostname: string) => JSON.stringify({ machine: { network: { hostname } } });
  const args = [...GEN_CONFIG, "--force", "--config-patch-control-plane", patch("master")];
  for (const flag of ["--config-patch-worker", "--config-patch-join"]) {
    const { code, stderr } = await home.run([...args, flag, patch("worker")]);
    assert.deepEqual([code, stderr], [0, ""]);
    const names = await Promise.all(
      ["controlplane", "join"].map(async (name) =>
        parse(await Deno.readTextFile(`out/${name}.yaml`)).machine.network.hostname
      ),
    );
    assert.deepEqual(names, ["master", "worker"]);
  }
});

Deno.test("talosctl gen config applies repeated patches in their order", async () => {
  await using home = await Home.make();
  const firewall = "apiVersion: v1alpha1\nkind: NetworkDefaultActionConfig\ningress: accept\n";
  await Deno.writeTextFile("firewall.yaml", firewall);
  const patches = (name: string, ...servers: string[]) =>
    servers.flatMap((server) => [name, `{machine: {time: {servers: [${server}, ${server}2]}}}`]);
  const { code, stderr } = await home.run([
    ...[...GEN_CONFIG, "--config-patch", "@firewall.yaml", ...patches("--config-patch", "a", "b")],
    ...patches("--config-patch-control-plane", "c", "d"),
    ...patches("--config-patch-worker", "e", "f"),
  ]);
  assert.equal(code, 0, stderr);
  for (const [name, own] of [["controlplane", "c c2 d d2"], ["join", "e e2 f f2"]]) {
    const [main = "", document] = (await Deno.readTextFile(`out/${name}.yaml`)).split("\n---\n");
    assert.equal(parse(main).machine.time.servers.join(" "), `a a2 b b2 ${own}`);
    assert.equal(document, firewall);
  }
});

Deno.test("talosctl gen config names the patch that it cannot read", async () => {
  await using home = await Home.make();
  await Deno.writeTextFile("bad.yaml", "text");
  for (const [bad, name] of [["@bad.yaml", '"bad.yaml"'], ["text", "patch 2 of 2"]] as const) {
    const run = await home.run([...GEN_CONFIG, "--config-patch", "[]", "--config-patch", bad]);
    assert.equal(run.stderr, `Cannot read patch: expected a list of operations (in ${name})\n`);
  }
});

Deno.test("talosctl gen config prints each warning about the generated files once", async () => {
  await using home = await Home.make();
  const patch = {
    machine: { registries: { mirrors: { "quay.io": { endpoints: ["mirror:5000"] } } } },
  };
  const args = [...GEN_CONFIG, "--config-patch", JSON.stringify(patch)];
  const { code, stderr } = await home.run(args);
  assert.equal(code, 0);
  assert.match(stderr, /^warning: .*no scheme given, so https:\/\/mirror:5000 is used.*\n$/);
});

Deno.test("each talosctl gen command overwrites its files only with --force", async () => {
  await using home = await Home.make();
  const files = async () => {
    const entries = (await Array.fromAsync(Deno.readDir("."))).filter(({ isFile }) => isFile);
    return Object.fromEntries(entries.map(({ name }) => [name, Deno.readTextFileSync(name)]));
  };
  const commands = [
    "ca --organization ca",
    "key --name node",
    "csr --key node.key --ip 10.0.0.5",
    "crt --ca ca --csr node.csr --name node",
    "keypair --organization pair",
    "secrets",
    "config demo https://10.0.0.5:6443",
  ];
  const gen = (line: string) => home.run(["gen", ...line.split(" ")]);
  for (const line of commands) assert.equal((await gen(line)).code, 0, line);
  const before = await files();
  // The last two would replace a part of the files of another command.
  for (const line of [...commands, "key --name ca", "ca --organization node"]) {
    const { code, stderr } = await gen(line);
    assert.equal(code, 1, line);
    assert.match(stderr, /already exists; pass --force/);
  }
  assert.deepEqual(await files(), before);
  for (const line of commands) assert.equal((await gen(`${line} --force`)).code, 0, line);
  assert.notEqual((await files())["ca.key"], before["ca.key"]);
});

Deno.test("talosctl gen config warns about an endpoint without a port", async () => {
  await using home = await Home.make();
  const warnings = async (endpoint: string) =>
    (await home.run(["gen", "config", "test", endpoint, "--force"])).stderr;
  assert.match(await warnings("https://10.0.0.5"), /the URL has no port.* add ":6443", or ":443"/);
  assert.doesNotMatch(await warnings("https://10.0.0.5:443"), /no port/);
});

Deno.test("talosctl validate --strict accepts a load balancer's endpoint without a port", async () => {
  await using home = await Home.make();
  await home.run(["gen", "config", "test", "https://k8s.example.com"]);
  for (const file of ["controlplane.yaml", "worker.yaml"]) {
    const run = await home.run(["validate", "--config", file, "--mode", "metal", "--strict"]);
    assert.deepEqual([run.code, run.stderr], [0, ""]);
  }
});

Deno.test("talosctl gen config warns about a selector for a device that selectors skip", async () => {
  await using home = await Home.make();
  const warnings = async (device: string) => {
    const provisioning = {
      diskSelector: { match: `disk.dev_path == "${device}"` },
      minSize: "1GB",
    };
    const patch = JSON.stringify({ machine: { volumes: { user: { data: { provisioning } } } } });
    const cluster = ["test", "https://10.0.0.5:6443"];
    const run = await home.run(["gen", "config", ...cluster, "--force", "--config-patch", patch]);
    assert.equal(run.code, 0, run.stderr);
    return run.stderr;
  };
  assert.match(await warnings("/dev/md0"), /diskSelector\.match: \/dev\/md0 never matches/);
  assert.doesNotMatch(await warnings("/dev/sdb"), /never matches/);
});
