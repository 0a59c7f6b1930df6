/** The commands and flags of `talosctl` 1.12 that ours lacks, and what to do instead. */

const OMNI = "Omni is not available; select a cluster with --context";
const DEBUG = 'use --wait, and run "talosctl logs machined --boot -1" if it fails';
const MAINTENANCE =
  "changing a node's disks requires a client certificate; configure the node first";
const COMMENTS = "omit the flag; the configuration keeps its existing comments";

/**
 * The alternatives by command, and then by the words that can follow it. `*` is any command, and
 * `""` is the program itself.
 */
const ALTERNATIVES: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  "*": { "-c --cluster --siderov1-keys-dir": OMNI },
  "": {
    cgroups: 'use "talosctl stats", or "talosctl read PATH" for the files in /sys/fs/cgroup',
    conformance: 'run Sonobuoy or Hydrophone with the kubeconfig from "talosctl kubeconfig"',
    inject: "add a talos.dev ServiceAccount to the manifest, and mount its Secret in the pod",
    meta: 'change the configuration with "talosctl patch machineconfig --patch @FILE"',
  },
  "cluster create": {
    "docker": 'use "talosctl cluster create --provisioner container"',
    "qemu dev": 'use "talosctl cluster create --provisioner qemu"',
    "--controlplanes": "use --masters",
  },
  "cluster destroy": {
    "-f --force": "omit the flag; the command also removes clusters that are not running",
    "--save-cluster-logs-archive-path --save-support-archive-path": 'run "talosctl support" first',
  },
  "config remove": {
    "--dry-run": "the command only removes the context that you name; " +
      'see "talosctl config contexts"',
  },
  "etcd": { downgrade: 'restore an older snapshot with "talosctl bootstrap --recover-from FILE"' },
  "gen": {
    secureboot: 'create an RSA key with openssl, and use "deno task iso --secure-boot-key"',
  },
  "gen config": {
    "--with-cluster-discovery": "omit the flag; cluster members are discovered through Kubernetes",
    "--with-kubespan": "use --config-patch to add a WireGuard interface",
  },
  "gen secrets": {
    "-p --from-kubernetes-pki -t --kubernetes-bootstrap-token":
      "replace the values in the generated file, or use --from-controlplane-config",
  },
  "image": {
    "cache-cert-gen cache-create cache-serve":
      'populate a registry with "mkimage/main.ts mirror", and add it to machine.registries',
    "k8s-bundle default talos-bundle": 'use "talosctl images"',
  },
  "images": {
    "k8s-bundle default talos-bundle": 'use "talosctl images" without a subcommand',
    "list ls l pull p cache-cert-gen cache-create cache-serve": 'use "talosctl image"',
  },
  "reboot": { "--debug": DEBUG },
  "reset": {
    "--debug": DEBUG,
    "--insecure": MAINTENANCE,
    "--user-disks-to-wipe": 'run "talosctl wipe disk DEVICE" before the reset',
  },
  "rotate-ca": {
    "--control-plane-nodes --init-node --worker-nodes":
      "omit the flag; the command discovers all nodes",
    "-o --output": "the command updates the --talosconfig file in place",
    "--with-docs --with-examples": COMMENTS,
  },
  "shutdown": { "--debug": DEBUG },
  "upgrade": { "--debug": DEBUG, "--insecure": MAINTENANCE },
  "upgrade-k8s": {
    "--apiserver-image --controller-manager-image --kubelet-image --proxy-image --scheduler-image":
      "set the image in the configuration first; the upgrade changes only its tag",
    "--pre-pull-images": "omit the flag; images are always pulled first",
    "--upgrade-kubelet":
      "kubelets are always upgraded; to skip them, patch the other components' images manually",
    "--with-docs --with-examples": COMMENTS,
  },
  "wipe disk": { "-i --insecure": MAINTENANCE },
};

/** Returns the message for a word after a command such as `gen config`, if Talos 1.12 has it. */
export function explain(command: string, word: string): string | undefined {
  const [, alternative] = Object.entries({ ...ALTERNATIVES[command], ...ALTERNATIVES["*"] })
    .find(([words]) => words.split(" ").includes(word)) ?? [];
  const name = `${command} ${word}`.trim();
  return alternative && `"${name}" from Talos 1.x is not supported: ${alternative}`;
}
