/** `ImageList` and `ImagePull`. */
import { Code, ConnectError } from "@connectrpc/connect";
import { effectiveKubelet, pinnedKubelet } from "$lib/config/mod.ts";
import { imageBytes, parseReference, pullImage, pullProblem } from "$lib/containerd/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { ImageNamespace } from "$proto/machine/machine_pb.ts";
import { precondition } from "../config/refusals.ts";
import type { Containers } from "../containers/containers.ts";
import type { MachineApi } from "./handlers.ts";

/** Lists and pulls the images of pods, or those of the kubelet and etcd. */
export function imagesApi(
  containers: Pick<Containers, "containerd" | "pods" | "podImages" | "images">,
): MachineApi<"imageList" | "imagePull"> {
  const clientOf = (namespace: ImageNamespace) => {
    if (namespace === ImageNamespace.NS_CRI) return containers.pods;
    if (namespace === ImageNamespace.NS_SYSTEM) return containers.containerd;
    throw new ConnectError(
      "Cannot access images: the namespace must be cri or system",
      Code.InvalidArgument,
    );
  };
  return {
    async *imageList({ namespace }, { signal }) {
      const client = clientOf(namespace);
      const { images } = await client.images.list({}, { signal });
      for (const { name, target, createdAt } of images) {
        const digest = target?.digest ?? "";
        // The kubelet can remove an image meanwhile.
        const size = await imageBytes(client, digest, containers.images, signal).catch(() => 0);
        yield { name, digest, size: BigInt(Math.round(size)), createdAt };
      }
    },
    async imagePull({ namespace, reference }, { signal }) {
      const client = clientOf(namespace);
      try {
        // `upgrade-k8s` of 1.x pulls its kubelet ahead, and the node runs ours in its place.
        const isSystem = client !== containers.pods;
        const image = isSystem ? pinnedKubelet(effectiveKubelet(reference)) : reference;
        const { name } = parseReference(image);
        if (isSystem) await pullImage(client, name, containers.images, signal);
        // Only a pull through the CRI writes each layer to the disk before it is recorded.
        else {
          await containers.podImages.pullImage({ image: { image: name } }, { signal, timeoutMs: 0 })
            .catch((cause) => {
              throw new ProblemError(pullProblem(name, `Cannot pull image "${name}"`, cause), {
                cause,
              });
            });
        }
      } catch (error) {
        if (error instanceof SyntaxError) {
          throw new ConnectError(error.message, Code.InvalidArgument);
        }
        throw precondition(messageOf(error));
      }
      return { messages: [{}] };
    },
  };
}
