/** Tests `talosctl serve` with foreign clients, in network namespaces. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { decodeDhcp4, encodeDhcp4, rawDhcp4Options } from "$lib/codec/mod.ts";
import { signedFolder } from "$lib/release/testing.ts";
import { BootNetwork, COMPUTER, MACHINE } from "../support/boot_network.ts";
import { Home } from "./spec.ts";

const FILES = {
  "undionly.kpxe": randomBytes(512 * 20),
  "snponly.efi": randomBytes(30_001),
  "boot-amd64.ipxe": "#!ipxe",
  "vmlinuz-amd64": "kernel",
  "initramfs-amd64.xz": "initramfs",
};
const OTHER = "52:54:00:aa:bb:02";
const UUID = [0, ...randomBytes(16)];
const IPXE = [77, 4, ...Buffer.from("iPXE")];

const topf = (macs: string) =>
  `{clusterName: demo, clusterEndpoint: "https://${MACHINE.ip}:6443", kubernetesVersion: 1.37.3,
    nodes: [{host: one, ip: ${MACHINE.ip}, role: control-plane, data: {macAddr: ${macs}}}]}`;

function request(mac: string, arch: number, more: number[] = [], type = 1): Uint8Array {
  const none = { clientIp: "0.0.0.0", yourIp: "0.0.0.0", relayIp: "0.0.0.0" };
  const options = [60, 9, ...Buffer.from("PXEClient"), 93, 2, 0, arch, 97, 17, ...UUID, ...more];
  return encodeDhcp4(
    { op: "request", xid: 7, secs: 0, broadcastReply: true, mac, ...none, options: { type } },
    { server: "0.0.0.0", file: "", options },
  );
}

/** Sends packets, and prints the first answer of a proxy. */
const CLIENT = `
import socket, sys
link, host, port, *packets = sys.argv[1:]
s = socket.socket(type=socket.SOCK_DGRAM)
s.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
s.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, link.encode())
s.bind(("", 68))
s.settimeout(60)
for packet in packets: s.sendto(bytes.fromhex(packet), (host, int(port)))
while b"PXEClient" not in (answer := s.recv(2000)): pass
print(answer.hex(), end="")`;
const GET = `
import http.client, sys
for path in sys.argv[2:]:
  c = http.client.HTTPConnection(sys.argv[1]); c.request("GET", path); print(c.getresponse().status)`;

const hex = (bytes: Uint8Array) => Buffer.from(bytes).toString("hex");

rootTest(
  "serve answers the network boots of named machines",
  async (t) => {
    await using network = await BootNetwork.create();
    const { cable, user } = network;
    const key = await user.file("key", await signedFolder(join(user.home, "release"), FILES));
    await user.file("topf.yaml", topf(MACHINE.mac.toUpperCase()));
    const args = ["serve", "release", "--key", key];
    await using serve = network.talosctl(...args);
    await serve.prints(/network boot .* for 52:54:00:aa:bb:01/);
    async function ask(port: number, ...packets: Uint8Array[]) {
      const to = ["srv0", port === 67 ? "255.255.255.255" : COMPUTER, `${port}`];
      const bytes = Buffer.from(
        await cable.atServer("python3", "-c", CLIENT, ...to, ...packets.map(hex)),
        "hex",
      );
      const file = bytes.toString("latin1", 108, 236).split("\0")[0];
      return { ...decodeDhcp4(bytes), raw: rawDhcp4Options(bytes), file };
    }

    await t.step("on both ports, after malformed packets and another machine", async () => {
      for (const [port, asked, answered] of [[67, 1, 2], [4011, 3, 5]] as const) {
        const good = request(MACHINE.mac, 7, [], asked);
        const bad = [0, 1, 239, 245, 256].map((size) => good.subarray(0, size));
        const { mac, file, yourIp, options, raw } = await ask(
          port,
          ...bad,
          request(OTHER, 7, [], asked),
          good,
        );
        assert.deepEqual([mac, file, yourIp], [MACHINE.mac, "snponly.efi", "0.0.0.0"]);
        assert.deepEqual([options, raw.get(97)], [{ type: answered, serverId: COMPUTER }, UUID]);
      }
      await serve.prints(/52:54:00:aa:bb:02 .* ignored +unknown MAC address/);
    });
    await t.step("with the file for the firmware", async () => {
      assert.equal(
        (await ask(67, request(MACHINE.mac, 11), request(MACHINE.mac, 0))).file,
        "undionly.kpxe",
      );
      await serve.prints(/ignored +Cannot serve boot-arm64.ipxe/);
      assert.match(
        (await ask(67, request(MACHINE.mac, 0, IPXE))).file!,
        /^http:.*:5081\/.*boot-amd64.ipxe$/,
      );
      const withoutHttp = request(MACHINE.mac, 0, [...IPXE, 175, 3, 21, 1, 1]);
      assert.equal((await ask(67, withoutHttp)).file, "undionly.kpxe");
    });
    await t.step("tftp-hpa gets the boot loaders, and nothing else", async () => {
      const copy = join(user.home, "copy");
      for (const [name, mode] of [["undionly.kpxe", "octet"], ["snponly.efi", "ascii"]] as const) {
        await cable.atServer("tftp", "-m", mode, COMPUTER, "-c", "get", name, copy);
        assert.ok(FILES[name].equals(await Deno.readFile(copy)), name);
      }
      assert.match(
        await cable.atServer("tftp", COMPUTER, "-c", "get", "../topf.yaml", copy),
        /not found/,
      );
      assert.match(
        await cable.atServer("tftp", COMPUTER, "-c", "put", key, "snponly.efi"),
        /read-only/,
      );
    });
    await t.step("HTTP has the kernel of named machines, and no other file", async () => {
      const paths = ["1/vmlinuz-amd64", "2/vmlinuz-amd64", "1/signing.pub", "1/../../topf.yaml"]
        .map((
          rest,
        ) => `/boot/52-54-00-aa-bb-0${rest}`);
      assert.equal(
        await cable.atServer("python3", "-c", GET, `${COMPUTER}:5081`, "/v2/", ...paths),
        "404\n200\n404\n404\n404\n",
      );
    });
    await t.step("the registry proves that it has the key in the folder", async () => {
      const trusting = ["-sSf", "--noproxy", "*", "--cacert", join(user.home, "serve.key")];
      await cable.atServer("curl", ...trusting, `https://${COMPUTER}:5080/v2/`);
    });
    await t.step("a machine can be added while it runs", async () => {
      await Deno.rename(await user.file("new", topf(`[${OTHER}]`)), join(user.home, "topf.yaml"));
      await serve.prints(/reloaded topf.yaml/);
      assert.equal((await ask(67, request(OTHER, 0))).mac, OTHER);
    });
    await t.step("a port is in use, or needs root", async () => {
      const [command, env] = user.commandLine([...args, "--port=5082", "--boot-port=5083"]);
      await using second = network.start(command, env);
      await second.prints(/Cannot listen on UDP port 4011: the port is in use/);
      await using third = network.start(
        ["setpriv", "--bounding-set=-net_bind_service", ...command],
        env,
      );
      await third.prints(/Cannot listen on UDP port 67: this requires root; use sudo/);
      assert.deepEqual([(await second.child.status).code, (await third.child.status).code], [1, 1]);
    });
    await t.step("it also runs on the host of the DHCP server", async () => {
      assert.equal((await serve.end()).code, 130);
      await using beside = network.start(...user.commandLine(args), cable.server);
      await beside.prints(/network boot/);
      const answer = await cable.atNode(
        "python3",
        "-c",
        CLIENT,
        "br0",
        "255.255.255.255",
        "67",
        hex(request(OTHER, 0)),
      );
      assert.ok(Buffer.from(answer, "hex").includes("undionly.kpxe"));
    });
  },
  lacksProgram("tftp") || lacksProgram("dnsmasq") || lacksProgram("python3") ||
    lacksProgram("curl"),
);

Deno.test("serve refuses a changed release before it opens its port", async () => {
  await using home = await Home.make();
  using taken = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const release = home.at("release");
  const key = home.at("key");
  await Deno.writeTextFile(key, await signedFolder(release, FILES));
  async function refuses(pattern: RegExp) {
    const flags = ["--boot=false", "--address=127.0.0.1", `--port=${taken.addr.port}`];
    const { code, stderr } = await home.run(["serve", release, "--key", key, ...flags]);
    assert.match(stderr, pattern);
    assert.equal(code, 1);
  }
  await refuses(/Cannot listen on TCP port \d+: the port is in use; .* --port\n$/);
  await Deno.writeTextFile(join(release, "vmlinuz-amd64"), "kernal");
  await refuses(/Cannot trust vmlinuz-amd64/);
  await signedFolder(release);
  await refuses(/signed with a different key/);
});
