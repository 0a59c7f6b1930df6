import assert from "node:assert/strict";
import { extensionAnswer } from "./talos_extensions.ts";

/** The official extensions of Talos 1.14. */
const NAMES = `amazon-ena amd-ucode amdgpu binfmt-misc bird2 bnx2-bnx2x btrfs chelsio-drivers
chelsio-firmware cloudflared crun ctr drbd dvb-cx23885 dvb-m88ds3103 ecr-credential-provider fuse3
gasket-driver glibc gpio-pinctrl gvisor gvisor-debug hailort hello-world-service i915
intel-ice-firmware intel-npu intel-ucode iscsi-tools joydev kata-containers lldpd mdadm mei
mellanox-mstflint metal-agent multipath-tools nebula netbird newt nfs-utils nfsd nfsrahead
nonfree-kmod-nvidia-lts nonfree-kmod-nvidia-production nut-client nvidia-container-toolkit-lts
nvidia-container-toolkit-production nvidia-fabricmanager-lts nvidia-fabricmanager-production
nvidia-gdrdrv-device nvidia-open-gpu-kernel-modules-lts nvidia-open-gpu-kernel-modules-production
nvme-cli panfrost px-fuse qemu-guest-agent qlogic-firmware realtek-firmware revpi-firmware
rockchip-rknn soci-snapshotter spin stargz-snapshotter tailscale tenstorrent thunderbolt
trident-iscsi-tools uhid uinput usb-audio-drivers usb-modem-drivers util-linux-tools v4l-uvc-drivers
vc4 vmtoolsd-guest-agent wasmedge xdma-driver xe xen-guest-agent youki zerotier zfs`.split(/\s/);

Deno.test("extensionAnswer() knows each official extension, and no other name", () => {
  assert.deepEqual(NAMES.filter((name) => !extensionAnswer(name)), []);
  assert.equal(extensionAnswer("constructor"), undefined);
});
