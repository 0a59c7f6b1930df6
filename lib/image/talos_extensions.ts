/** The answer of this system to each extension of Talos 1.x. Only talosctl loads this file. */
import { BUILT_IN_EXTENSIONS, PROVIDED_EXTENSIONS } from "./extension_names.ts";

export type ExtensionAnswer =
  /** Every node has it. `detail` says what differs from Talos. */
  | { readonly kind: "inImage"; readonly detail?: string }
  /** A release has it in one of these extensions. The first one is the default. */
  | { readonly kind: "provided"; readonly by: readonly [string, ...string[]] }
  /** No release has it. `detail` says from what the owner of a build can make it. */
  | { readonly kind: "canBeMade"; readonly detail: string }
  | { readonly kind: "impossible"; readonly detail: string };

const ON_REQUEST = "load its module with machine.kernel.modules";

const IN_IMAGE: Readonly<Record<string, string>> = {
  "amazon-ena": "the image uses the in-tree Linux driver",
  "bnx2-bnx2x": "",
  "chelsio-drivers": "it includes the drivers for T4 and later NICs",
  "glibc": "",
  "gpio-pinctrl": "the Intel pin control drivers are built into the kernel",
  "intel-ice-firmware": "",
  "joydev": ON_REQUEST,
  "nfsrahead": 'set the read-ahead with the rule SUBSYSTEM=="bdi", ATTR{read_ahead_kb}="4096" in ' +
    "machine.udev.rules, which also applies to disks",
  "qlogic-firmware": "",
  "realtek-firmware": "it includes the firmware for Ethernet, but not for Wi-Fi",
  "thunderbolt": "load thunderbolt and thunderbolt_net with machine.kernel.modules",
  "uhid": ON_REQUEST,
  "uinput": ON_REQUEST,
};

/** Extensions of Talos whose content is in a provided one with another name. */
const PROVIDED_BY: Readonly<Record<string, readonly [string, ...string[]]>> = {
  "amdgpu-firmware": ["amdgpu"],
  "i915-ucode": ["i915"],
  "mei": ["i915", "xe"],
};

const ofPackage = (name: string) => `from the Debian package ${name}`;
const ofModule = (name: string) => `from the ${name} module in Debian's kernel`;
const OF_PROGRAMS = "from the upstream binaries";
const OR_POD = `${OF_PROGRAMS}, but it is simpler to run them in a pod with hostNetwork`;
const RUNTIME = "with an entry in containerd's configuration";

const CAN_BE_MADE: Readonly<Record<string, string>> = {
  "beszel-agent": OR_POD,
  "bird2": ofPackage("bird2"),
  "bluetooth-usb-drivers": ofModule("btusb"),
  "btrfs": `${ofModule("btrfs")}, for pods that mount such volumes themselves`,
  "cachefilesd": ofPackage("cachefilesd"),
  "chelsio-firmware": `${
    ofPackage("firmware-misc-nonfree")
  }; without it, the NICs use their onboard firmware`,
  "cloudflared": OR_POD,
  "crun": `${ofPackage("crun")}, ${RUNTIME}`,
  "ctr": ofPackage("containerd"),
  "dvb-cx23885": ofModule("cx23885"),
  "dvb-m88ds3103": ofModule("m88ds3103"),
  "frr": ofPackage("frr"),
  "fuse3": `${ofPackage("fuse3")}; the image includes the fuse module`,
  "gvisor": `${OF_PROGRAMS}, ${RUNTIME}`,
  "gvisor-debug": `${OF_PROGRAMS}, ${RUNTIME}`,
  "hello-world-service": OF_PROGRAMS,
  "hyperv-guest-agent": ofPackage("hyperv-daemons"),
  "intel-hd-audio": ofModule("snd_hda_intel"),
  "intel-npu": ofModule("intel_vpu"),
  "lldpd": ofPackage("lldpd"),
  "mdadm": `${ofPackage("mdadm")}, but the node does not assemble arrays when it boots`,
  "mellanox-mstflint": `${ofPackage("mstflint")}, but without its kernel module`,
  "msr": ofModule("msr"),
  "multipath-tools": ofPackage("multipath-tools"),
  "nebula": ofPackage("nebula"),
  "netbird": OR_POD,
  "newt": OR_POD,
  "nfs-server":
    `${ofPackage("nfs-kernel-server")}, but it is simpler to run the server in a pod, with the ` +
    "nfsd extension",
  "nfs-utils":
    "from the Debian packages rpcbind and nfs-common; no extension is needed for NFSv4, or for " +
    "NFSv3 with nolock",
  "nvme-cli": `${ofPackage("nvme-cli")}; the image includes the modules for NVMe over TCP`,
  "openconnect": ofPackage("openconnect"),
  "panfrost": `${ofModule("panfrost")} for arm64`,
  "spin": `${OF_PROGRAMS}, ${RUNTIME}`,
  "tailscale": OR_POD,
  "trident-iscsi-tools": "from the Debian packages lsscsi, coreutils and procps",
  "usb-audio-drivers": ofModule("snd_usb_audio"),
  "usb-modem-drivers": ofModule("qmi_wwan"),
  "v4l-uvc-drivers": ofModule("uvcvideo"),
  "vc4": `${ofModule("vc4")} for arm64`,
  "vduse": ofModule("vduse"),
  "vmtoolsd-guest-agent": ofPackage("open-vm-tools"),
  "wasmedge": `${OF_PROGRAMS}, ${RUNTIME}`,
  "xen-guest-agent": OF_PROGRAMS,
  "youki": `${OF_PROGRAMS}, ${RUNTIME}`,
  "zerotier": OR_POD,
  "zfs": "with --extension zfs",
};

const UNSIGNED = "it needs a module that Debian has not signed";

/** Patterns of names, because several of these extensions have variants. */
const IMPOSSIBLE: readonly (readonly [RegExp, string])[] = [
  [/^(drbd|gasket-driver|hailort.*|tenstorrent|xdma-driver)$/, UNSIGNED],
  [/^(amneziawg|px-fuse|realtek-r8127)$/, UNSIGNED],
  [/^(nonfree-kmod-)?nvidia(-|$)/, "it needs NVIDIA's driver, which Debian has not signed"],
  [/^(amd-npu|qaic|rockchip-rknn)$/, "Debian's kernel does not include the driver"],
  [/^kata-containers(-|$)/, "the boot partition is too small for the Kata VM image"],
  [/-credential-provider(-|$)/, "the kubelet cannot run credential providers"],
  [/-snapshotter$/, "extension services cannot mount filesystems"],
  [/^metal-agent$/, "it needs Talos' agent mode"],
  [/^revpi-firmware$/, "there is no image for this board"],
];

/** Returns the answer for a name without `siderolabs/`, or undefined if the name is unknown. */
export function extensionAnswer(name: string): ExtensionAnswer | undefined {
  if (BUILT_IN_EXTENSIONS.includes(name)) return { kind: "inImage" };
  if (PROVIDED_EXTENSIONS.includes(name)) return { kind: "provided", by: [name] };
  if (Object.hasOwn(PROVIDED_BY, name)) return { kind: "provided", by: PROVIDED_BY[name]! };
  if (Object.hasOwn(IN_IMAGE, name)) {
    const detail = IN_IMAGE[name];
    return detail ? { kind: "inImage", detail } : { kind: "inImage" };
  }
  if (Object.hasOwn(CAN_BE_MADE, name)) return { kind: "canBeMade", detail: CAN_BE_MADE[name]! };
  const reason = IMPOSSIBLE.find(([pattern]) => pattern.test(name))?.[1];
  return reason === undefined ? undefined : { kind: "impossible", detail: reason };
}

/** Returns an answer as a sentence. */
export function answerText(name: string, answer: ExtensionAnswer): string {
  const subject = `the ${name} extension`;
  switch (answer.kind) {
    case "inImage":
      return `${subject} is already part of the image${answer.detail ? `: ${answer.detail}` : ""}`;
    case "provided":
      if (answer.by.includes(name)) return `${subject} is available`;
      return `${subject} is provided as part of ${answer.by.join(" and ")}`;
    case "canBeMade":
      return `${subject} is not included in any release; in a custom build, you can create it ` +
        `${answer.detail}`;
    case "impossible":
      return `${subject} is not supported: ${answer.detail}`;
  }
}
