/**
 * What add-ons require of the host, as pods: each has the host paths of the add-on's chart, and
 * performs its first steps.
 */
import assert from "node:assert/strict";
import { TOOLS } from "./images.ts";

interface Requirements {
  /** Host paths with their types. Each is mounted at the same path below /host. */
  readonly paths: Readonly<Record<string, string>>;
  /** Shell commands that succeed on every node. */
  readonly steps: readonly string[];
  /** Those that need a node with its own kernel, and the blank disk `volume` as /dev/vdc. */
  readonly kernelSteps: readonly string[];
}

const HOST = "nsenter -t 1 -m --";
const isMounted = (path: string, type: string) => `grep ' ${path} ${type} ' /proc/1/mounts`;
const isShared = (path: string) => `grep -E ' ${path} [^ ]+ shared:' /proc/1/mountinfo`;

/** Runs a CNI plugin of the host for the network namespace of the process $pod. */
function cni(type: string, settings: string): string {
  const config = `{"cniVersion":"1.0.0","name":"second","type":"${type}",${settings}}`;
  return `echo '${config}' | CNI_COMMAND=ADD CNI_CONTAINERID=second CNI_IFNAME=net1 ` +
    `CNI_NETNS=/proc/$pod/ns/net CNI_PATH=/opt/cni/bin ${HOST} /opt/cni/bin/${type}`;
}
const FLEX_VOLUME = "/usr/libexec/kubernetes/kubelet-plugins/volume/exec/nodeagent~uds";
const NEW_POD = "unshare -n sleep 600 >/dev/null 2>&1 & pod=$!; sleep 1";
const RESULT = '"prevResult":{"cniVersion":"1.0.0","ips":[{"address":"192.0.2.7/24"}]}';

export const REQUIREMENTS = {
  cilium: {
    paths: {
      "/var/run/cilium": "DirectoryOrCreate",
      "/var/run/netns": "DirectoryOrCreate",
      "/run/cilium/cgroupv2": "DirectoryOrCreate",
      "/run/xtables.lock": "FileOrCreate",
      "/opt/cni/bin": "DirectoryOrCreate",
      "/etc/cni/net.d": "DirectoryOrCreate",
      "/sys/fs/bpf": "DirectoryOrCreate",
      "/proc/sys/net": "Directory",
    },
    steps: [
      // It copies a program to the host, which mounts the cgroups there.
      "cp /bin/busybox /host/opt/cni/bin/mount",
      `${HOST} /opt/cni/bin/mount -t cgroup2 none /run/cilium/cgroupv2`,
      isMounted("/run/cilium/cgroupv2", "cgroup2"),
      "echo 0 > /host/proc/sys/net/ipv4/conf/all/rp_filter",
      "touch /host/etc/cni/net.d/05-cilium.new",
    ],
    kernelSteps: [
      isMounted("/sys/fs/bpf", "bpf"),
      isShared("/sys/fs/bpf"),
      "mkdir -p /host/sys/fs/bpf/tc/globals",
      "test -s /sys/kernel/btf/vmlinux",
      "modprobe -a cls_bpf sch_ingress sch_fq xt_socket xt_TPROXY xt_CT xfrm_user wireguard",
      "ip link add cilium_host type veth peer name cilium_net",
      "ip link add cilium_vxlan type vxlan external dstport 8472",
      // For Tetragon.
      isMounted("/sys/kernel/tracing", "tracefs"),
      isMounted("/sys/kernel/debug", "debugfs"),
    ],
  },
  calico: {
    paths: {
      "/var/run/calico": "DirectoryOrCreate",
      "/var/lib/calico": "DirectoryOrCreate",
      "/var/log/calico/cni": "",
      [FLEX_VOLUME]: "DirectoryOrCreate",
      "/opt/cni/bin": "DirectoryOrCreate",
    },
    steps: [
      `touch /host/var/lib/calico/nodename /host${FLEX_VOLUME}/.uds`,
      // Its installer overwrites some of the standard plugins.
      "cat /bin/busybox > /host/opt/cni/bin/tuning",
      `${HOST} /opt/cni/bin/bandwidth 2>&1 | grep 'CNI bandwidth plugin'`,
      `${NEW_POD}; ` + cni(
        "portmap",
        `${RESULT},"runtimeConfig":{"portMappings":` +
          '[{"hostPort":8099,"containerPort":80,"protocol":"tcp"}]}',
      ),
      `${HOST} /usr/sbin/iptables-save | grep 'DNAT --to-destination 192.0.2.7:80'`,
    ],
    kernelSteps: [
      "ip tunnel add tunl0 mode ipip || true; ip link show tunl0",
      "unshare -n sh -c 'ip link show lo && ! ip link show tunl0'",
      "modprobe -a ip_set_hash_net ip_set_hash_ip xt_set ipt_rpfilter nf_conntrack_netlink vxlan",
    ],
  },
  multus: {
    paths: { "/opt/cni/bin": "Directory", "/run/k8s.cni.cncf.io": "" },
    steps: [
      `${NEW_POD}; ` + cni(
        "macvlan",
        '"master":"eth0","ipam":{"type":"static","addresses":[{"address":"192.0.2.7/24"}]}',
      ) + "; nsenter -t $pod -n ip address show net1 | grep 192.0.2.7/24",
      `${NEW_POD}; ${cni("firewall", RESULT)}`,
      `${HOST} /usr/sbin/iptables -S CNI-FORWARD | grep 192.0.2.7`,
    ],
    kernelSteps: [],
  },
  longhorn: {
    paths: {
      "/var/lib/longhorn": "",
      "/var/lib/kubelet/plugins_registry": "DirectoryOrCreate",
      "/etc/iscsi": "Directory",
      "/etc/nvme": "Directory",
    },
    steps: [
      isShared("/var"),
      "fallocate -l 1M /host/var/lib/longhorn/replica",
      "grep '^InitiatorName=iqn' /host/etc/iscsi/initiatorname.iscsi",
      "grep '^nqn' /host/etc/nvme/hostnqn",
      // It comes with an extension: see tests/boot/extensions_test.ts.
      `${HOST} iscsiadm --version 2>&1 | grep 'No such file'`,
    ],
    kernelSteps: [
      "test -d /sys/module/iscsi_tcp",
      `${HOST} /sbin/modprobe dm_crypt; test -d /sys/module/dm_crypt`,
      "modprobe nfs",
      isMounted("/sys/kernel/config", "configfs"),
    ],
  },
  rook: {
    paths: { "/var/lib/rook": "", "/var/lib/kubelet/plugins": "DirectoryOrCreate" },
    steps: ["touch /host/var/lib/rook/keyring"],
    kernelSteps: [
      "modprobe ceph; grep -w ceph /proc/filesystems",
      "modprobe -a rbd nbd",
      "grep -x E:ID_SERIAL=volume /run/udev/data/b$(cat /sys/class/block/vdc/dev)",
      "udevadm info --query=property /dev/vda | grep -x ID_FS_TYPE=xfs",
      "lsblk -no FSTYPE /dev/vda | grep -x xfs",
      "printf 'bluestore block device\\n' > /dev/vdc; sync",
      "echo change > /sys/class/block/vdc/uevent",
      "timeout 30 sh -c 'until lsblk -no FSTYPE /dev/vdc | grep bluestore; do sleep 1; done'",
      "test $(cat /proc/sys/fs/aio-max-nr) -ge 1048576",
    ],
  },
  charts: {
    paths: {
      "/etc/localtime": "File",
      "/etc/timezone": "File",
      "/etc/machine-id": "File",
      "/etc/pki": "Directory",
      "/usr/share/ca-certificates": "Directory",
      "/usr/share/zoneinfo": "Directory",
      "/usr/src": "Directory",
    },
    steps: [
      "TZ=:/host/etc/localtime date +%Z%z | grep -x UTC+0000",
      "test -s /host/etc/pki/certs/ca-certificates.crt",
    ],
    kernelSteps: [],
  },
} as const satisfies Record<string, Requirements>;

export type Addon = keyof typeof REQUIREMENTS;
export const ADDONS = Object.keys(REQUIREMENTS) as Addon[];

const RESULTS = "/var/log/requirements";
/** Runs each argument, and replaces the result when all have ended. */
const SCRIPT = 'for step; do sh -exc "$step" || echo "FAILED: $step"; done >/results/.$0 2>&1; ' +
  "mv /results/.$0 /results/$0";

/** Returns a privileged pod in the namespaces of the host that runs `steps` once. */
export function hostPod(
  name: string,
  steps: readonly string[],
  paths: Requirements["paths"] = {},
): Record<string, unknown> {
  const mounts = [
    ...Object.entries(paths).map(([path, type]) => ({ path, type, at: `/host${path}` })),
    ...["/lib/modules", "/run/udev"].map((path) => ({ path, type: "", at: path })),
    { path: RESULTS, type: "DirectoryOrCreate", at: "/results" },
  ];
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name, namespace: "kube-system" },
    spec: {
      hostNetwork: true,
      hostPID: true,
      restartPolicy: "Never",
      containers: [{
        name: "steps",
        image: TOOLS,
        // This busybox prefers its own programs to those in PATH.
        command: ["sh", "-c", SCRIPT, name, ...steps.map(withRealTools)],
        securityContext: { privileged: true },
        volumeMounts: mounts.map(({ at }, i) => ({ name: `path-${i}`, mountPath: at })),
      }],
      volumes: mounts.map(({ path, type }, i) => ({ name: `path-${i}`, hostPath: { path, type } })),
    },
  };
}

function withRealTools(step: string): string {
  return step.replace(/(?<=^|[ '])(modprobe|ip|nsenter)(?= )/g, "/usr/bin/$1");
}

/** Returns the pod of an add-on, for a node without its own kernel. */
export function requirementsPod(addon: Addon): Record<string, unknown> {
  const { paths, steps } = REQUIREMENTS[addon];
  return hostPod(addon, steps, paths);
}

/**
 * Returns one pod with all steps of all add-ons. An emulated machine cannot start a pod for each at
 * the same time within the timeouts of containerd.
 */
export function machinePod(name: string): Record<string, unknown> {
  const all = Object.entries<Requirements>(REQUIREMENTS);
  const steps = all.flatMap(([addon, one]) => [`: ${addon}`, ...one.steps, ...one.kernelSteps]);
  return hostPod(name, steps, Object.assign({}, ...all.map(([, { paths }]) => paths)));
}

/** Returns the part of an add-on in the output of `machinePod`. */
export function outputPart(output: string, addon: Addon): string {
  return output.split(/^(?=\+ : )/m).find((part) => part.startsWith(`+ : ${addon}\n`)) ?? "";
}

/** Returns the file with the output of a `hostPod`, which exists when it has ended. */
export function resultPath(name: string): string {
  return `${RESULTS}/${name}`;
}

export function assertStepsPassed(output: string): void {
  assert.ok(output.startsWith("+ ") && !output.includes("FAILED: "), output);
}
