/** Nodes know the registry of `talosctl serve` by a key in the folder, and not by its address. */
import assert from "node:assert/strict";
import { parse } from "yaml";
import { freePort } from "$lib/ports/mod.ts";
import { serveHttp } from "../../cmd/talosctl/serve/http.ts";
import { serveIdentity } from "../../cmd/talosctl/serve/identity.ts";
import { mirrorPatch, savePatch } from "../../cmd/talosctl/serve/setup.ts";
import { readClusterFile } from "../../cmd/talosctl/folder/mod.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { Home } from "./spec.ts";

const ADDRESS = "127.0.0.1";
const GEN = "gen cluster demo https://192.0.2.1:6443 -o .".split(" ");
const hostAt = (home: string) => denoHost({ HOME: home }, { out() {}, err() {} });

Deno.test("the patch of serve admits its later runs, and no other server at its address", async () => {
  await using home = await Home.make();
  await home.run(GEN);
  await Deno.writeTextFile(".gitignore", "other");
  const host = hostAt(home.path);
  const cluster = await readClusterFile(host, ".");
  const port = freePort();
  const first = await serveIdentity(host, cluster, ADDRESS);
  await savePatch(cluster, mirrorPatch(["ghcr.io"], `${ADDRESS}:${port}`, first.ca));
  assert.equal((await Deno.stat("serve.key")).mode! & 0o777, 0o600);
  assert.equal(await Deno.readTextFile(".gitignore"), "other\nserve.key\n");
  assert.equal((await home.run(["render"])).stderr, "");

  const { registries } = parse(await Deno.readTextFile("output/control-plane-1.yaml")).machine;
  const [endpoint] = registries.mirrors["ghcr.io"].endpoints;
  const caCerts = [atob(registries.config[`${ADDRESS}:${port}`].tls.ca)];
  const requestsTo = async (tls: typeof first.tls | undefined) => {
    const seen: string[] = [];
    const respond = async ({ url }: Request) => new Response(`${seen.push(url)}`);
    using _server = await serveHttp(ADDRESS, port, respond, tls);
    using client = Deno.createHttpClient({ caCerts });
    await fetch(`${endpoint}/v2/`, { client }).then((answer) => answer.text(), () => {});
    return seen.length;
  };
  assert.equal(await requestsTo((await serveIdentity(host, cluster, ADDRESS)).tls), 1);
  assert.equal(await requestsTo((await serveIdentity(host, undefined, ADDRESS)).tls), 0);
  assert.equal(await requestsTo(undefined), 0);
});
