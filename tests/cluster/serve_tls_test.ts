/** containerd pulls from `talosctl serve` with TLS, and from no other server at its address. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { serveHttp } from "../../cmd/talosctl/serve/http.ts";
import { serveIdentity } from "../../cmd/talosctl/serve/identity.ts";
import { releaseFolder } from "../support/release_folder.ts";
import { serveRelease } from "../support/served_release.ts";
import { Talosctl } from "../support/talosctl.ts";
import { set } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const NODE = "10.0.2.15";

containerTest("an operator pulls from serve, but not from another server", async () => {
  await using user = await Talosctl.make("");
  const release = await releaseFolder(user.home, { kubernetes: false });
  const { images } = JSON.parse(await Deno.readTextFile(join(release.directory, "release.json")));
  const installer: string = images[0].replace(/@.*/, "");
  await using server = await serveRelease(user.commandLine([]), release);
  const address = `10.0.2.2:${server.port}`;
  const registries = {
    mirrors: {
      [installer.split("/")[0]!]: { endpoints: [`https://${address}`], skipFallback: true },
    },
    config: { [address]: { tls: { ca: btoa(server.ca) } } },
  };
  await using cluster = await ContainerCluster.create(
    { name: "tls", kubernetes: false, patch: [set("/machine/registries", registries)] },
  );
  const talosconfig = join(user.home, "operator");
  await cluster.talosctl(NODE, "config", "new", talosconfig, "--roles", "os:operator");
  const asOperator = (...args: string[]) =>
    cluster.talosctl(NODE, "--talosconfig", talosconfig, ...args);
  const pull = (image: string) => asOperator("image", "pull", "--namespace", "system", image);
  await eventually(() => pull(installer), 60_000);
  await assert.rejects(asOperator("probe", `https://${address}/v2/`), /URL requires os:admin/);
  assert.match(await asOperator("probe", address), /is open/);

  await server.disposeAsync();
  const requests: string[] = [];
  const respond = async ({ url }: Request) =>
    new Response(`${requests.push(url)}`, { status: 401 });
  const other = await serveIdentity(
    { home: release.directory },
    undefined,
    "127.0.0.1",
  );
  for (const tls of [other.tls, undefined]) {
    using _impostor = await serveHttp("127.0.0.1", server.port, respond, tls);
    const reason = tls ? /certificate/ : /HTTP response to HTTPS client|EOF|reset/;
    await assert.rejects(pull(installer.replace(/[^:]+$/, "next")), reason);
  }
  assert.deepEqual(requests, []);
}, { size: "long" });
