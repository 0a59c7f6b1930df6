/** Checks a release, starts the servers, and watches the machines until the user interrupts. */
import { UsageError, type Values } from "$lib/cli/mod.ts";
import { pollUntil, unlessAborted } from "$lib/clock/mod.ts";
import { imageList, IMAGES } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { IPXE_FILES, openRelease, releaseRegistry, trustedKey } from "$lib/release/mod.ts";
import { logChanges, messageOf, printable } from "$lib/text/mod.ts";
import type { SERVE_FLAGS } from "./flags.ts";
import { CLUSTER_FILE, type ClusterFile, readClusterFile } from "../folder/cluster_file.ts";
import type { Session } from "../session.ts";
import { askNode } from "./ask.ts";
import { bootResponse, type BootServer, nextFile, offer } from "./boot.ts";
import { serveHttp } from "./http.ts";
import { serveIdentity } from "./identity.ts";
import { Machines } from "./machines.ts";
import { serveProxyDhcp } from "./proxy_dhcp.ts";
import { mirrorPatch, namedMachines, ownAddress, savePatch } from "./setup.ts";
import { serveTftp } from "./tftp.ts";

const POLL_MS = 3_000;

export async function serve(
  { host, out, selection, signal }: Session,
  directory: string,
  flags: Values<typeof SERVE_FLAGS>,
): Promise<void> {
  const { port, bootPort, boot } = flags;
  for (const [flag, value] of Object.entries({ "--port": port, "--boot-port": bootPort })) {
    if (value < 1 || value > 65535) {
      throw new UsageError(`${flag} must be between 1 and 65535 (got ${value})`);
    }
  }
  if (boot && port === bootPort) {
    throw new UsageError(`--port and --boot-port are both ${port}: change one of them`);
  }
  const hasFolder = selection.hasFolderSelector || await statIfPresent(CLUSTER_FILE);
  const cluster = hasFolder ? await readClusterFile(host, selection.subjectFolder()) : undefined;
  const edited = async () => cluster && (await statIfPresent(cluster.path))?.mtime?.getTime();
  let readMs = await edited();
  let row: ((...cells: string[]) => void) | undefined;
  const machines = new Machines(namedMachines(flags.mac, cluster?.nodes), flags.any, (...cells) => {
    row ??= out.liveTable(["MAC", "HOST", "ADDRESS", "STATE", "DETAIL"], [17, 12, 15, 10]);
    row(...cells.map((cell) => printable(out.withCluster(cell))));
  });
  const address = ownAddress(flags.address, cluster?.nodes);
  const note = logChanges((line) => out.note(`warning: ${line}`));
  const warn = (error: unknown) => note(messageOf(error));
  const key = await trustedKey(directory, flags.key);
  out.note(`verifying the signature and files in ${directory}`);
  using release = await unlessAborted(openRelease(directory, key), signal);
  const { images, hosts, handle } = await releaseRegistry(release, warn);
  const server = { release, machines, warn, url: `http://${address}:${bootPort}` };
  const identity = await serveIdentity(host, cluster, address);
  if (identity.created) {
    out.note(
      `created ${identity.created}: this key identifies the registry to the nodes, ` +
        "so keep it secret",
    );
  }
  const poll = () => unlessAborted(machines.poll((node) => askNode(node, signal)), signal);

  using _registry = await serveHttp(address, port, (request, peer) => {
    if (request.url.includes("/installer/blobs/")) machines.pullsInstaller(peer);
    return handle(request);
  }, identity.tls).catch(portError("TCP", "choose another port with --port"));
  // Firmware cannot check a certificate, so the kernel is served on a second port without TLS.
  using _kernel = boot
    ? await serveHttp(address, bootPort, (request, peer) => bootResponse(server, request, peer))
      .catch(portError("TCP", "choose another port with --boot-port"))
    : undefined;
  await using _boot = boot
    ? await serveBoot(server, address).catch(
      portError("UDP", "use --boot=false to serve only images"),
    )
    : undefined;

  if (release.unknown.length > 0) {
    warn(`not serving these unsigned files: ${release.unknown.join(", ")}`);
  }
  const lacking = neededImages(cluster).filter((name) => !images.includes(name)).join(", ");
  if (lacking) {
    warn(
      `these images are not in ${directory}, so nodes must pull them from another registry: ` +
        lacking,
    );
  }
  if (hosts.length > 0) {
    const patch = mirrorPatch(hosts, `${address}:${port}`, identity.ca);
    if (cluster && flags.writePatch) {
      const path = await savePatch(cluster, patch);
      if (path) {
        out.note(
          `wrote ${path}: run "talosctl sync" to make the nodes use this registry as a mirror`,
        );
      }
    } else out.note(`to make nodes use this registry, apply this configuration patch:\n\n${patch}`);
  }
  out.note(
    `serving images at https://${address}:${port} (press Ctrl-C to stop); ` +
      "a node will need these images again if its /var is erased",
  );
  const whom = flags.any ? "all machines" : [...machines.named.keys()].join(", ");
  if (boot) {
    out.note(
      `network boot (UDP 67, 69, 4011, TCP ${bootPort}) enabled for ` +
        `${whom || "no machines yet; boot requests will be listed below"}`,
    );
  }

  await pollUntil(async () => {
    try {
      if (readMs !== (readMs = await edited())) {
        machines.named = namedMachines(
          flags.mac,
          (await readClusterFile(host, selection.subjectFolder())).nodes,
        );
        out.note(`reloaded ${cluster?.path}`);
      }
    } catch (error) {
      warn(error);
    }
    await poll();
    return false;
  }, { pauseMs: POLL_MS, signal });
}

async function serveBoot(server: BootServer, address: string): Promise<AsyncDisposable> {
  const { release, machines, warn } = server;
  const loaders = new Map<string, Uint8Array>();
  for (const firmware of ["bios", "uefi"] as const) {
    try {
      loaders.set(IPXE_FILES[firmware], await release.file(IPXE_FILES[firmware]).bytes());
      nextFile(release, { firmware, runsScripts: true });
    } catch (error) {
      warn(error);
    }
  }
  await using all = new AsyncDisposableStack();
  const dhcp = await serveProxyDhcp(address, ({ mac, options }, client) => {
    machines.locate(mac, options.requestedIp);
    return client && offer(server, mac, client);
  }, warn);
  all.use(dhcp);
  all.use(await serveTftp(address, loaders));
  return all.move();
}

function neededImages(cluster: ClusterFile | undefined): string[] {
  const installers = new Set(cluster?.nodes.map(({ installer }) => installer ?? IMAGES.installer));
  return imageList(cluster?.kubernetesVersion).flatMap((name) =>
    cluster && name === IMAGES.installer ? [...installers] : name
  );
}

function portError(protocol: string, otherwise: string) {
  return (cause: Error & { code?: string; port?: number }): never => {
    const reason = {
      EACCES: "this requires root; use sudo",
      EADDRINUSE: "the port is in use; stop the process that is using it",
    }[cause.code ?? ""];
    if (!reason) throw cause;
    throw new Error(`Cannot listen on ${protocol} port ${cause.port}: ${reason}, or ${otherwise}`);
  };
}
