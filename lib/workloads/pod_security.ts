/**
 * Finds out whether a pod exceeds the level `baseline` of the Pod Security Standards. See
 * https://kubernetes.io/docs/concepts/security/pod-security-standards/.
 */
import type { PodSpec, SecurityContext } from "$lib/kube/mod.ts";

const CAPABILITIES = [
  "AUDIT_WRITE",
  "CHOWN",
  "DAC_OVERRIDE",
  "FOWNER",
  "FSETID",
  "KILL",
  "MKNOD",
  "NET_BIND_SERVICE",
  "SETFCAP",
  "SETGID",
  "SETPCAP",
  "SETUID",
  "SYS_CHROOT",
];

const SYSCTLS = [
  "kernel.shm_rmid_forced",
  "net.ipv4.ip_local_port_range",
  "net.ipv4.ip_local_reserved_ports",
  "net.ipv4.ip_unprivileged_port_start",
  "net.ipv4.ping_group_range",
  "net.ipv4.tcp_fin_timeout",
  "net.ipv4.tcp_keepalive_intvl",
  "net.ipv4.tcp_keepalive_probes",
  "net.ipv4.tcp_keepalive_time",
  "net.ipv4.tcp_rmem",
  "net.ipv4.tcp_syncookies",
  "net.ipv4.tcp_wmem",
];

const SELINUX_TYPES = [
  "",
  "container_t",
  "container_init_t",
  "container_kvm_t",
  "container_engine_t",
];

export function exceedsBaseline(spec: PodSpec = {}): boolean {
  const containers = [...spec.initContainers ?? [], ...spec.containers ?? []];
  const violations = [
    spec.hostNetwork || spec.hostPID || spec.hostIPC,
    spec.volumes?.some(({ hostPath }) => hostPath),
    containers.some(({ ports }) => ports?.some(({ hostPort }) => hostPort)),
    [spec, ...containers].some(({ securityContext }) => isPrivileged(securityContext)),
  ];
  return violations.some(Boolean);
}

function isPrivileged(context: SecurityContext = {}): boolean {
  const { type = "", user, role } = context.seLinuxOptions ?? {};
  const violations = [
    context.privileged,
    context.capabilities?.add?.some((name) => !CAPABILITIES.includes(name)),
    context.sysctls?.some(({ name }) => !SYSCTLS.includes(name)),
    context.procMount === "Unmasked",
    context.seccompProfile?.type === "Unconfined",
    context.appArmorProfile?.type === "Unconfined",
    user || role || !SELINUX_TYPES.includes(type),
  ];
  return violations.some(Boolean);
}

/** The kubelet of Kubernetes 1.37 also counts these as safe. */
const NEWER_SYSCTLS = ["net.ipv4.tcp_notsent_lowat", "net.ipv4.tcp_slow_start_after_idle"];

/** Whether a pod may set this sysctl without an entry in `allowedUnsafeSysctls`. */
export function isSafeSysctl(name: string): boolean {
  return SYSCTLS.includes(name) || NEWER_SYSCTLS.includes(name);
}
