/** Runs what add-ons and the kernel run, on the unpacked root filesystem. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import { walkTree } from "../../mkimage/files.ts";
import { run } from "../../mkimage/tools.ts";
import { noImage, unpackRootfs } from "./built.ts";

const missing = await noImage() ?? lacksProgram("modprobe", "ip", "unshare");

let scratch: TempDir | undefined;
let unpacked: Promise<string> | undefined;

Deno.test.afterAll(() => scratch?.[Symbol.asyncDispose]());

function test(name: string, fn: (root: string) => Promise<void>): void {
  rootTest(name, async () => {
    scratch ??= await tempDir();
    await fn(await (unpacked ??= unpackRootfs(scratch.path)));
  }, missing);
}

/** Runs a script as PID 1, with its own mounts and network. `$0` is the root filesystem. */
function isolated(script: string, root: string): Promise<string> {
  return run("unshare", ["--net", "--pid", "--fork", "--mount-proc", "sh", "-ec", script, root]);
}

test("kmod finds each module of the image, its aliases, and built-in modules", async (root) => {
  const [release] = await Array.fromAsync(Deno.readDir(join(root, "lib/modules")));
  const files = (await walkTree(join(root, "usr/lib/modules"))).map(({ path }) => path)
    .filter((path) => /\.ko(\.xz)?$/.test(path));
  const names = files.map((path) => path.replace(/^.*\/|\.ko.*/g, ""));
  const plan = (...wanted: string[]) =>
    run("modprobe", ["-d", root, "-S", release!.name, "--show-depends", "--all", ...wanted]);
  const all = await plan(...names);
  assert.deepEqual(files.filter((path) => !all.includes(path)), []);
  assert.match(await plan("fs-ceph"), /\/libceph\.ko[^]*\/ceph\.ko/);
  assert.equal(await plan("ipv6"), "builtin ipv6\n");
});

test("the time zone is UTC, and the certificates have the paths of Talos", async (root) => {
  // With an invalid file, date would print the start of its path as the name of the zone.
  const env = { TZ: `:${root}/etc/localtime` };
  assert.equal(await run("date", ["+%Z%z"], { env }), "UTC+0000\n");
  for (const path of ["etc/pki", "etc/ca-certificates", "usr/share/ca-certificates"]) {
    const found = await Deno.realPath(join(root, path, "certs/ca-certificates"));
    assert.equal(found, join(await Deno.realPath(root), "etc/ssl/certs/ca-certificates.crt"));
  }
});

test("poweroff and reboot signal PID 1, and refuse arguments and other names", async (root) => {
  const script = `trap "echo shutdown" PWR; trap "echo reboot" INT
    chroot $0 /sbin/poweroff; chroot $0 /sbin/reboot
    chroot $0 /sbin/poweroff --help 2>/dev/null || echo refused
    ln -s poweroff $0/sbin/helper; chroot $0 /sbin/helper 2>/dev/null || echo refused`;
  assert.equal(await isolated(script, root), "shutdown\nreboot\nrefused\nrefused\n");
});

test("as shutdown, poweroff accepts the arguments of QEMU's guest agent", async (root) => {
  const script = `trap "echo shutdown" PWR; trap "echo reboot" INT
    ln -s $0/sbin/poweroff $0/tmp/shutdown
    $0/tmp/shutdown -h -P +0 message; $0/tmp/shutdown -h -r +0 message
    for words in -c "-h +5" -r; do $0/tmp/shutdown $words 2>/dev/null || echo refused; done`;
  assert.equal(await isolated(script, root), "shutdown\nreboot\n" + "refused\n".repeat(3));
});

test("the CNI plugins add a macvlan, a host port and firewall rules", async (root) => {
  const address = '[{"address":"192.0.2.7/24"}]';
  const result = `"prevResult":{"cniVersion":"1.0.0","ips":${address}}`;
  const port = '{"portMappings":[{"hostPort":8080,"containerPort":80,"protocol":"tcp"}]}';
  const add = (type: string, settings: string) =>
    `echo '{"cniVersion":"1.0.0","name":"a","type":"${type}",${settings}}' |
      chroot $0 /opt/cni/bin/${type} >&2`;
  const output = await isolated(
    `for name in proc dev; do mount --rbind /$name $0/$name; done
    ip link add eth0 up type veth peer name peer
    unshare --net sleep 60 &
    until test $(readlink /proc/$!/ns/net) != $(readlink /proc/1/ns/net); do sleep 0.01; done
    export CNI_COMMAND=ADD CNI_CONTAINERID=a CNI_IFNAME=net1 CNI_NETNS=/proc/$!/ns/net
    export CNI_PATH=/opt/cni/bin
    ${add("macvlan", `"master":"eth0","ipam":{"type":"static","addresses":${address}}`)}
    ${add("portmap", `${result},"runtimeConfig":${port}`)}
    ${add("firewall", result)}
    nsenter -t $! -n ip -details address show net1
    chroot $0 /usr/sbin/iptables-save`,
    root,
  );
  assert.match(output, /macvlan mode bridge[^]*inet 192\.0\.2\.7\/24/);
  assert.match(output, /--dport 8080 -j DNAT --to-destination 192\.0\.2\.7:80/);
  assert.match(output, /-A CNI-FORWARD -s 192\.0\.2\.7\/32 -j ACCEPT/);
});
