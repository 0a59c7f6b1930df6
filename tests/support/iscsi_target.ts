/** An iSCSI target for QEMU machines: Debian's tgt on loopback, with one disk. */
import { Buffer } from "node:buffer";
import net from "node:net";
import { join } from "node:path";
import { run } from "../../mkimage/tools.ts";
import { unpackDebian } from "../bench/_busybox.ts";
import { blankDisk } from "./disks.ts";
import { until } from "./node.ts";

/** They are only unpacked, because an installed tgt listens on all interfaces. */
const PACKAGES = [
  "tgt",
  "libaio1",
  "libibverbs1",
  "librdmacm1",
  "libnl-3-200",
  "libnl-route-3-200",
];

export interface IscsiTarget extends AsyncDisposable {
  /** Its address for the machine. */
  readonly portal: string;
  readonly iqn: string;
  /** The file behind LUN 1. */
  readonly disk: string;
}

/** Unpacks tgt into `directory`. Returns a function that starts a target. */
export async function iscsiTargets(
  directory: string,
): Promise<(name: string) => Promise<IscsiTarget>> {
  const roots: string[] = [];
  for (const name of PACKAGES) {
    roots.push(await unpackDebian(name, await Deno.makeTempDir({ dir: directory })));
  }
  const libraries = roots.flatMap((root) =>
    ["lib", "usr/lib"].map((lib) => join(root, lib, "x86_64-linux-gnu"))
  );
  return async (name) => {
    const env = { LD_LIBRARY_PATH: libraries.join(":"), TGT_IPC_SOCKET: join(directory, name) };
    const iqn = `iqn.2019-10.test:${name}`;
    const disk = join(directory, `${name}.img`);
    await blankDisk(disk, 64 << 20);
    const probe = Deno.listen({ hostname: "127.0.0.1", port: 0 });
    const { port } = probe.addr;
    probe.close();
    await using all = new AsyncDisposableStack();
    const daemon = new Deno.Command(join(roots[0]!, "usr/sbin/tgtd"), {
      args: ["--foreground", "--iscsi", `portal=127.0.0.1:${port}`],
      env,
      stderr: "null",
    }).spawn();
    all.defer(async () => {
      daemon.kill("SIGKILL");
      await daemon.status;
    });
    const admin = async (words: string) =>
      void await run(join(roots[0]!, "usr/sbin/tgtadm"), `-L iscsi -t 1 ${words}`.split(" "), {
        env,
      });
    await until(() => admin(`--mode target --op new --targetname ${iqn}`), 30_000);
    await admin(`--mode logicalunit --op new --lun 1 --backing-store ${disk}`);
    await admin("--mode target --op bind --initiator-address ALL");
    const portal = await translate(port, all);
    const started = all.move();
    return { portal, iqn, disk, [Symbol.asyncDispose]: () => started.disposeAsync() };
  };
}

/**
 * Forwards connections to a target, and returns the address for the machine. A discovery reports
 * the address on which tgt listens, so that one is replaced, by a text of the same length.
 */
async function translate(port: number, all: AsyncDisposableStack): Promise<string> {
  const server = net.createServer((machine) => {
    const target = net.connect(port, "127.0.0.1");
    for (const [one, other] of [[machine, target], [target, machine]] as const) {
      one.setNoDelay().on("error", () => {}).on("close", () => other.destroy());
    }
    machine.pipe(target);
    target.on("data", (bytes: Buffer) => {
      const at = bytes.indexOf(`TargetAddress=127.0.0.1:${port},1`);
      if (at >= 0) bytes.write(`TargetAddress=${portal},01`, at);
      machine.write(bytes);
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  all.defer(() => void server.close());
  const portal = `10.0.2.2:${(server.address() as net.AddressInfo).port}`;
  return portal;
}
