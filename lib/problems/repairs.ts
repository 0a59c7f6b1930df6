/** The symptoms of what a node can repair. They can outlast the repair for a short time. */
import type { ProblemCode } from "./problem.ts";

/** Given like `ProblemType.explains`. */
type Symptoms = readonly (ProblemCode | `${ProblemCode}/${string}` | `cluster:${ProblemCode}`)[];

const KUBELET_IS_DOWN: Symptoms = ["service.exited/kubelet", "service.down/kubelet"];

/** The problems that follow from damage, by its subject. */
const SYMPTOMS: Readonly<Record<string, Symptoms>> = {
  "kube-flannel": [
    "cluster:pods.noNetwork",
    "pods.noEgress",
    "pods.notStarting",
    "node.noPodNetwork",
  ],
  "kube-proxy": ["pods.noService", "pods.staleServices"],
  "coredns": ["pods.noDns"],
  "pod-addresses": ["pods.notStarting"],
  "cpu_manager_state": KUBELET_IS_DOWN,
  "memory_manager_state": KUBELET_IS_DOWN,
};

/** Returns the problems that follow if this subject of a repair is damaged. */
export function damageSymptoms(subject: string): readonly string[] {
  return Object.hasOwn(SYMPTOMS, subject) ? SYMPTOMS[subject] ?? [] : [];
}
