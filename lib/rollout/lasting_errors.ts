/** The messages of Kubernetes that more time does not change. A run does not wait long for them. */
import type { FailingPod } from "$proto/cluster/cluster_pb.ts";

const POD_SECURITY = /violates PodSecurity/;

/** A rule has decided about the pod. A webhook that does not answer may only be starting. */
const REFUSALS: readonly RegExp[] = [
  POD_SECURITY,
  /ValidatingAdmissionPolicy .* denied request/,
  /admission webhook .* denied the request/,
  /failed quota: .* must specify/,
  /(minimum|maximum) \S+ usage per (Container|Pod)/,
  / is invalid: /,
];

/** The node lacks something that the pod needs, or the pod names something that does not exist. */
const POD_ERRORS: readonly RegExp[] = [
  /hostPath type check failed/,
  /forbidden sysctl/,
  /no runtime for ".*" is configured/,
  /^(InvalidImageName|ErrImageNeverPull): /,
  /^(ErrImagePull|ImagePullBackOff): .*: not found/,
  /^(CreateContainerConfigError:|MountVolume\.).* (configmap|secret) "[^"]*" not found/,
];

/** Whether the API server would refuse the pod again, however long a run waits. */
export function isLastingRefusal(refusal: string): boolean {
  return REFUSALS.some((pattern) => pattern.test(refusal));
}

export function isPodSecurityRefusal(refusal: string): boolean {
  return POD_SECURITY.test(refusal);
}

/** Whether a pod cannot start, or cannot be created, until a user or another pod changes that. */
export function hasLastingError({ name, reason }: FailingPod): boolean {
  if (name === "" && isLastingRefusal(reason)) return true;
  return POD_ERRORS.some((pattern) => pattern.test(reason));
}
