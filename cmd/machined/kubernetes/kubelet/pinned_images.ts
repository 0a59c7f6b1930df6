/**
 * Protects the images of Kubernetes from the kubelet's garbage collection. After a reboot no pod
 * uses them yet, and their registry may be off, as `talosctl serve` is after an installation.
 */
import { configuredImages, IMAGES, type MachineConfig } from "$lib/config/mod.ts";
import { type Containerd, parseReference } from "$lib/containerd/mod.ts";
import { type Controller, weak } from "$lib/cosi/mod.ts";
import { ACTIVE_CONFIG, Service } from "$lib/resources/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { Image } from "$proto/containerd/images/images_pb.ts";
import { MachineConfigResource } from "../../config/store.ts";

const PINNED = "io.cri-containerd.pinned";
/** This label marks our own pins, so that those of containerd and of users stay. */
const OURS = "talos.dev/pinned";
/** The period is shorter than the two minutes for which the kubelet keeps a new image. */
const POLL_MS = 60_000;

/**
 * Returns the configured images, and the last one pulled from each of their repositories: the
 * control planes choose the versions that DaemonSets run on this node.
 */
export function imagesToPin(config: MachineConfig, present: readonly Image[]): Set<string> {
  const { kubelet: _, ...pods } = configuredImages(config);
  const coreDns = config.cluster.coreDNS?.image ?? IMAGES.coreDns;
  const addons = [coreDns, IMAGES.flannel, IMAGES.networkPolicies];
  // The CRI drops the tag of a name with a digest.
  const names = [...Object.values(pods), ...addons]
    .map((image) => parseReference(image).name.replace(/:[^:/]+@/, "@"));
  const repository = (name: string) => name.replace(/[:@][^/]*$/, "");
  const time = ({ createdAt }: Image) => Number(createdAt?.seconds ?? 0);
  const newest = new Map(
    present.toSorted((a, b) => time(a) - time(b)).map(({ name }) => [repository(name), name]),
  );
  return new Set(names.flatMap((name) => [name, newest.get(repository(name)) ?? name]));
}

async function pin({ images }: Containerd, config: MachineConfig, signal: AbortSignal) {
  const { images: present } = await images.list({}, { signal });
  const wanted = imagesToPin(config, present);
  const updateMask = { paths: [`labels.${PINNED}`, `labels.${OURS}`] };
  for (const { name, labels: had } of present) {
    if (wanted.has(name) ? had[PINNED] : !had[OURS]) continue;
    const labels = wanted.has(name) ? { [PINNED]: "pinned", [OURS]: "true" } : {};
    await images.update({ image: { name, labels, target: {} }, updateMask }, { signal });
  }
}

/**
 * Pins the images of Kubernetes' pods. The others need no pin: containerd pins the image of
 * sandboxes itself, and the kubelet does not see its own image or that of etcd.
 */
export function pinnedImagesController(pods: Containerd): Controller {
  return {
    name: "k8s.PinnedImagesController",
    inputs: [weak(MachineConfigResource, ACTIVE_CONFIG), weak(Service)],
    outputs: [],
    async run(rt) {
      const logFault = logChanges((line) => rt.log(line));
      for await (const pass of rt.passes()) {
        const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
        if (!config || !(await pass.find(Service, "cri"))?.healthy) continue;
        pass.pollAfter(POLL_MS);
        await pin(pods, config, rt.signal)
          .catch((error) => logFault(`Cannot pin the Kubernetes images: ${messageOf(error)}`));
      }
    },
  };
}
