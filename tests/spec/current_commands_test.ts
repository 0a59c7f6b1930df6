/** The commands that talosctl has in common with Talos 1.12, against the handlers of machined. */
import assert from "node:assert/strict";
import { createSocket } from "node:dgram";
import { FdPoller } from "$ffi/poller.ts";
import { rootTest } from "$ffi/testing.ts";
import { execute } from "$lib/cli/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import type { Routes } from "$lib/grpc/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { captureApi } from "../../cmd/machined/api/capture.ts";
import { netstatApi } from "../../cmd/machined/api/netstat.ts";
import { BlockingCalls } from "../../cmd/machined/api/open_file.ts";
import { hostProc } from "../../cmd/machined/api/statistics.ts";
import { NO_STORAGE, storageService } from "../../cmd/machined/api/storage.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { talosctl } from "../../cmd/talosctl/program.ts";
import { TestNode, testPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";

const pki = await testPki();

/** Returns the exit code and the output of a command for a node with these services. */
async function run(routes: Routes, ...args: string[]): Promise<string> {
  await using home = await tempDir();
  await using node = await TestNode.start(pki, routes);
  const path = `${home.path}/talosconfig`;
  await Deno.writeTextFile(path, testTalosconfig(pki, { endpoints: [node.endpoint] }));
  let text = "";
  const add = (data: string | Uint8Array) => void (text += data);
  const output = { out: add, err: add };
  const program = talosctl(output, denoHost({ HOME: home.path }, output));
  return `${await execute(program, ["--talosconfig", path, ...args], output)} ${text}`;
}

rootTest("talosctl netstat -lp shows a listening socket with its process", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.3", port: 0 });
  const handlers = netstatApi(hostProc(new BlockingCalls()));
  const text = await run((router) => router.service(MachineService, handlers), "netstat", "-lp");
  assert.match(
    text,
    new RegExp(`127.0.0.3:${listener.addr.port} +0.0.0.0:\\* +LISTEN +${Deno.pid}/`),
  );
  const only = (flags: string) =>
    run((router) => router.service(MachineService, handlers), "ss", flags);
  assert.match(await only("-lx4"), /127\.0\.0\.3:.* host +0 +\d+\n/);
  for (const flags of ["-l6", "-lw"]) assert.doesNotMatch(await only(flags), /^1|127\.0\.0\.3:/);
});

rootTest("talosctl pcap writes the selected packets to a private file", async () => {
  await using folder = await tempDir();
  await using poller = new FdPoller();
  const handlers = captureApi({ poller, links: () => ({ lo: { index: 1, type: "loopback" } }) });
  const pcap = (...args: string[]) =>
    run((router) => router.service(MachineService, handlers), "pcap", "-i", "lo", ...args);
  // Accepts packets to 127.0.0.77.
  const filter =
    "{ 0x20, 0, 0, 30 },\n{ 0x15, 0, 1, 0x7f00004d },\n{ 6, 0, 0, 999 },\n{ 6, 0, 0, 0 }";
  const file = `${folder.path}/capture`;
  const socket = createSocket("udp4");
  const timer = setInterval(() => {
    socket.send("selected", 9, "127.0.0.77");
    socket.send("other", 9, "127.0.0.78");
  }, 20);
  const result = await pcap("-o", file, "--duration", "1s", "--bpf-filter", filter);
  clearInterval(timer);
  socket.close();
  assert.equal(result, "0 ");
  const content = await Deno.readTextFile(file);
  assert.deepEqual([content.includes("selected"), content.includes("other")], [true, false]);
  assert.equal((await Deno.stat(file)).mode! & 0o777, 0o600);
  assert.match(await pcap("-o", file, "--bpf-filter", "port 53"), /not valid "tcpdump -dd" output/);
  assert.match(await pcap("-o", file, "--bpf-filter", "{ 0x20, 0, 0, 0 }"), /^1 .*and the filter/);
});

Deno.test("talosctl wipe disk reports a disk that the node does not have", async () => {
  const routes: Routes = (router) => {
    router.service(MachineService, { version: () => ({ messages: [{}] }) });
    router.service(StorageService, storageService(NO_STORAGE));
  };
  const text = await run(routes, "wipe", "disk", "/dev/sdx", "--allow-data-loss");
  assert.match(text, /^1 .*"sdx": there is no such disk/s);
});

Deno.test("talosctl netstat --pods names the pod of a socket, if the node knows it", async () => {
  const connectrecord = ["", "net-1", "net-2"].map((netns) => ({ l4proto: "udp", netns }));
  const netstat = () => ({ messages: [{ connectrecord }] });
  const pods = [{ podId: "kube-system/proxy" }, { podId: "a/dns", networkNamespace: "net-1" }];
  const containers = () => ({ messages: [{ containers: pods }] });
  const runWith = (handlers: object) =>
    run((router) => router.service(MachineService, handlers), "netstat", "--pods");
  assert.match(await runWith({ netstat, containers }), /^0 .*\n.* host\n.* a\/dns\n.* net-2\n$/);
  assert.match(await runWith({ netstat }), /^0 .*\n.* host\n.* net-1\n/);
});

Deno.test("talosctl takes the last --talosconfig and the last --context", async () => {
  assert.match(await run(() => {}, "netstat", "--talosconfig", "/absent/last"), /absent\/last/);
  assert.match(await run(() => {}, "--context=first", "netstat", "--context=last"), /"last"/);
});

Deno.test("talosctl support refuses the name of a ZIP file", async () => {
  assert.match(
    await run(() => {}, "support", "-O", "a.zip"),
    /not a ZIP file; use an --output name ending in/,
  );
});
