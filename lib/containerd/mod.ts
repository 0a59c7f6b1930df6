/**
 * Runs services in containers with containerd and configures its image registries.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { ociSpec } from "$lib/containerd/mod.ts";
 *
 * const image = { env: ["PATH=/bin"], cwd: "/" };
 * const spec = ociSpec({ args: ["/bin/etcd"], cgroup: "/podruntime/etcd" }, image);
 * assert(spec.ociVersion === "1.2.0");
 * ```
 *
 * @module
 */
export { Containerd, type Cri, criClient, type CriImages, criImages } from "./client.ts";
export {
  type ContainerImage,
  type ContainerMount,
  type ContainerNamespace,
  type ContainerSpec,
  type ImageProcess,
  ociSpec,
} from "./oci_spec.ts";
export {
  ContainerExitError,
  containerRunner,
  type ContainerRunnerOptions,
  type OutputPipe,
  type OutputPipes,
  runToCompletion,
} from "./container_runner.ts";
export {
  type Architecture,
  createImageView,
  ensureImage,
  imageBytes,
  type ImageReference,
  type ImageSource,
  parseReference,
  pullImage,
  pullProblem,
  removeImageView,
  removeOldImages,
  type SnapshotMount,
  type UnpackedImage,
} from "./image.ts";
export { type HostsFile, type Registries, registryHosts } from "./registry_hosts.ts";
